// Follows a setting and holds a lock. See docs/libraries.md.
import static java.nio.charset.StandardCharsets.UTF_8;

import io.etcd.jetcd.ByteSequence;
import io.etcd.jetcd.Client;
import io.etcd.jetcd.KeyValue;
import io.etcd.jetcd.lease.LeaseKeepAliveResponse;
import io.etcd.jetcd.options.WatchOption;
import io.etcd.jetcd.support.Observers;

void main() throws Exception {
    Thread.currentThread().setUncaughtExceptionHandler((_, error) -> exit(error));
    var key = ByteSequence.from("config/log-level", UTF_8);
    var endpoint = System.getenv().getOrDefault("ETCD_ENDPOINT", "http://127.0.0.1:2379");
    var client = Client.builder().endpoints(endpoint).build();

    var found = client.getKVClient().get(key).get();
    found.getKvs().forEach(this::show);
    // Start the watch at the revision after the read, so that no change is missed.
    var next = WatchOption.builder().withRevision(found.getHeader().getRevision() + 1).build();
    client.getWatchClient().watch(key, next,
            response -> response.getEvents().forEach(event -> show(event.getKeyValue())), this::exit);

    // keepAlive renews the lease in the background.
    long lease = client.getLeaseClient().grant(10).get().getID();
    client.getLeaseClient().keepAlive(lease, Observers.<LeaseKeepAliveResponse>builder()
            .onError(error -> exit("lost the lock: " + error))
            .onCompleted(() -> exit("lost the lock")).build());
    client.getLockClient().lock(ByteSequence.from("locks/report", UTF_8), lease).get();
    IO.println("holding the lock");
    Thread.sleep(Long.MAX_VALUE);
}

void show(KeyValue kv) {
    IO.println("log level: " + kv.getValue().toString(UTF_8));
}

void exit(Object reason) {
    System.err.println(reason);
    System.exit(1);
}
