// Follows a setting and holds a lock. See docs/libraries.md.
import { setTimeout } from "node:timers/promises";
import { Etcd3 } from "etcd3";

const key = "config/log-level";
const client = new Etcd3({ hosts: process.env.ETCD_ENDPOINT ?? "http://127.0.0.1:2379" });

const found = await client.get(key).exec();
for (const kv of found.kvs) console.log(`log level: ${kv.value}`);

// Start the watch at the revision after the read, so that no change is missed.
const next = String(BigInt(found.header.revision) + 1n);
const watcher = client.watch().key(key).startRevision(next).watcher();
watcher.on("data", ({ events }) => {
  for (const event of events) console.log(`log level: ${event.kv.value}`);
});

// A lease renews itself in the background.
const lease = client.lease(10);
lease.on("lost", (error) => {
  console.error(`lost the lock: ${error.message}`);
  process.exit(1);
});

// client.lock() does not exclude raftkv-cli, so join etcd's queue: the oldest key holds the lock.
const own = `locks/report/${BigInt(await lease.grant()).toString(16)}`;
await lease.put(own).value(`process ${process.pid}`);
const oldest = () => client.getAll().prefix("locks/report/").sort("Create", "Ascend").limit(1).keys();
while ((await oldest())[0] !== own) await setTimeout(500);
console.log("holding the lock");
