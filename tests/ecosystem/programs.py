"""Each scenario starts a program on etcd, migrates under load, and restarts nothing."""

import json
import time
import urllib.request
from pathlib import Path

import certificates
import etcd
from deployment import Deployment
from gateway import Gateway
from load import Writer
from machines import ADDRESSES
from processes import TOOLS, Process, eventually, run

ETCD_HOSTS = [f"{address}:2379" for address in ADDRESSES]
DATABASE_HOSTS = ["127.0.0.1", "127.0.0.2"]
PATRONI_TTL_SECONDS = 20


def http(url, body=None, method=None, context=None, headers=None):
    data = None if body is None else json.dumps(body).encode()
    headers = {"Content-Type": "application/json", **(headers or {})}
    request = urllib.request.Request(url, data, headers, method=method)
    opener = urllib.request.build_opener(
        urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=context)
    )
    with opener.open(request, timeout=5) as response:
        text = response.read()
    return json.loads(text) if text.startswith((b"{", b"[")) else text


def elect():
    """Six candidates, whose keys are not in the order of the queue."""
    deployment, candidates = Deployment(), []
    for count in range(1, 7):
        # Each member of etcd hands out lease IDs, and so keys, from a range of its own.
        etcdctl = etcd.etcdctl(ADDRESSES[count % 3 :] + ADDRESSES[: count % 3])
        name = f"candidate-{count}"
        candidates.append(Process(name, *etcdctl, "elect", "office", name))
        eventually(name, lambda it=count: len(Gateway(ADDRESSES[0]).revisions("office")) == it)
    deployment.migrate_under_puts()
    while candidates:
        leader = candidates.pop(0)
        eventually(f"{leader.name} to lead", lambda it=leader: it.name in it.output())
        leader.assert_running()
        for waiting in candidates:
            waiting.assert_running()
            assert waiting.name not in waiting.output(), f"{waiting.name} leads too"
        leader.terminate()
    deployment.check_pause()


def watch():
    """Like flannel, etcdctl resumes a watch after its last event without listing the keys again."""
    deployment = Deployment()
    first = Gateway(ADDRESSES[0]).put("quiet/key", "before")["header"]["revision"]
    watcher = Process("watch", *deployment.etcdctl, "watch", "--prefix", "quiet/", f"--rev={first}")
    eventually("the first event", lambda: "before" in watcher.output())
    deployment.migrate_under_puts()
    Gateway(ADDRESSES[0]).put("quiet/key", "after")
    eventually(
        "an event from raftkv", lambda: "after" in watcher.output() or not watcher.is_running()
    )
    watcher.assert_running()
    events = [it for it in watcher.output().splitlines() if not it.startswith("{")]
    assert events == ["PUT", "quiet/key", "before", "PUT", "quiet/key", "after"], events
    assert "before" in run(*deployment.etcdctl, "get", "quiet/key", f"--rev={first}")
    deployment.check_pause()


def traefik():
    def add_route(name):
        gateway = Gateway(ADDRESSES[0])
        gateway.put(f"traefik/http/routers/{name}/service", "ping@internal")
        gateway.put(f"traefik/http/routers/{name}/rule", f"Path(`/{name}`)")

    def is_routed(name):
        return http(f"http://127.0.0.1:8000/{name}") == b"OK"

    deployment = Deployment()
    add_route("before")
    proxy = Process(
        "traefik",
        TOOLS / "traefik/bin/traefik",
        "--entrypoints.web.address=127.0.0.1:8000",
        "--ping.manualrouting=true",
        "--global.checknewversion=false",
        f"--providers.etcd.endpoints={','.join(ETCD_HOSTS)}",
        "--providers.etcd.tls.ca=ca.crt",
        "--providers.etcd.tls.cert=client.crt",
        "--providers.etcd.tls.key=client.key",
    )
    eventually("the first route", lambda: is_routed("before"))
    deployment.migrate_under_puts()
    add_route("after")
    eventually("a route from raftkv", lambda: is_routed("after"))
    assert is_routed("before")
    proxy.assert_running()
    deployment.check_pause()


def start_kubernetes():
    programs = TOOLS / "kubernetes/bin"
    certificates.issue("kubernetes", "/CN=kubernetes", ["127.0.0.1"])
    server = Process(
        "kube-apiserver",
        programs / "kube-apiserver",
        f"--etcd-servers={etcd.endpoints(ADDRESSES)}",
        "--etcd-cafile=ca.crt",
        "--etcd-certfile=client.crt",
        "--etcd-keyfile=client.key",
        "--client-ca-file=ca.crt",
        "--tls-cert-file=kubernetes.crt",
        "--tls-private-key-file=kubernetes.key",
        "--service-account-key-file=kubernetes.key",
        "--service-account-signing-key-file=kubernetes.key",
        "--service-account-issuer=https://127.0.0.1:6443",
        "--service-cluster-ip-range=10.96.0.0/24",
        "--advertise-address=10.0.0.254",
    )
    context = certificates.context("client")
    eventually("the API server", lambda: http("https://127.0.0.1:6443/readyz", context=context))
    cluster = {"server": "https://127.0.0.1:6443", "certificate-authority": "ca.crt"}
    user = {"client-certificate": "client.crt", "client-key": "client.key"}
    kubeconfig = {
        "clusters": [{"name": "test", "cluster": cluster}],
        "users": [{"name": "test", "user": user}],
        "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
        "current-context": "test",
    }
    Path("kubeconfig").write_text(json.dumps(kubeconfig))
    return server, Process(
        "kube-controller-manager",
        programs / "kube-controller-manager",
        "--kubeconfig=kubeconfig",
        "--flex-volume-plugin-dir=plugins",
        "--secure-port=0",
    )


def kubernetes():
    deployment = Deployment()
    server, controllers = start_kubernetes()
    context = certificates.context("client")

    def api(path, body=None, **options):
        return http(f"https://127.0.0.1:6443{path}", body, context=context, **options)

    def names(kind):
        items = api(f"/api/v1/namespaces/default/{kind}")["items"]
        return {item["metadata"]["name"] for item in items}

    def leader():
        leases = "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases"
        return api(f"{leases}/kube-controller-manager")["spec"]

    deployments, labels = "/apis/apps/v1/namespaces/default/deployments", {"app": "web"}
    pod = {"containers": [{"name": "web", "image": "web"}]}
    template = {"metadata": {"labels": labels}, "spec": pod}
    spec = {"replicas": 2, "selector": {"matchLabels": labels}, "template": template}
    eventually(
        "a deployment", lambda: api(deployments, {"metadata": {"name": "web"}, "spec": spec})
    )
    eventually("two pods", lambda: len(names("pods")) == 2)
    pods, holder = names("pods"), leader()["holderIdentity"]

    maps = "/api/v1/namespaces/default/configmaps"
    writer = Writer(lambda number: api(maps, {"metadata": {"name": f"load-{number}"}}))
    deployment.migrate_under_puts(indirect=[writer])
    assert {f"load-{number}" for number in writer.acknowledged} <= names("configmaps")
    patch = {"method": "PATCH", "headers": {"Content-Type": "application/merge-patch+json"}}
    api(f"{deployments}/web", {"spec": {"replicas": 5}}, **patch)
    eventually("five pods", lambda: len(names("pods")) == 5)
    renewed = leader()["renewTime"]
    eventually("a renewal of the leader's lease", lambda: leader()["renewTime"] != renewed)
    assert pods < names("pods") and leader()["holderIdentity"] == holder
    server.assert_running()
    controllers.assert_running()
    # The API server first spends most of a second of CPU time on hundreds of new connections.
    print(f"writes through the API server paused for {writer.pause_seconds() * 1000:.0f} ms")
    assert writer.pause_seconds() <= 2, "the API server's pause is too long"
    deployment.check_pause()


def start_patroni(host):
    name = f"patroni-{host}"
    password = {"password": "secret"}
    config = {
        "scope": "db",
        "name": name,
        "restapi": {"listen": f"{host}:8008", "connect_address": f"{host}:8008"},
        "etcd3": {
            "hosts": ETCD_HOSTS,
            "protocol": "https",
            "cacert": "ca.crt",
            "cert": "client.crt",
            "key": "client.key",
        },
        "bootstrap": {"dcs": {"ttl": PATRONI_TTL_SECONDS, "loop_wait": 2, "retry_timeout": 9}},
        "postgresql": {
            "listen": f"{host}:5432",
            "connect_address": f"{host}:5432",
            "bin_dir": str(TOOLS / "postgresql/bin"),
            "data_dir": str(Path.cwd() / name),
            "pgpass": str(Path.cwd() / f"{name}.pgpass"),
            "pg_hba": ["host all all all trust", "host replication all all trust"],
            "parameters": {"unix_socket_directories": ""},
            "authentication": {
                "superuser": {"username": "postgres", **password},
                "replication": {"username": "replicator", **password},
            },
        },
    }
    path = Path.cwd() / f"{name}.yml"
    path.write_text(json.dumps(config))
    # PostgreSQL refuses to run as root.
    as_user = ["unshare", "--map-user=nobody"]
    return Process(name, *as_user, TOOLS / "patroni/bin/patroni", path)


def patroni():
    def members():
        listed = http(f"http://{DATABASE_HOSTS[0]}:8008/cluster")["members"]
        return {it["name"]: (it["role"], it["state"], it.get("timeline")) for it in listed}

    def sql(host, statement):
        psql = TOOLS / "postgresql/bin/psql"
        return run(psql, "-h", host, "-U", "postgres", "-Atc", statement)

    deployment = Deployment()
    primary = start_patroni(DATABASE_HOSTS[0])
    eventually("a primary", lambda: members() == {primary.name: ("leader", "running", 1)})
    replica = start_patroni(DATABASE_HOSTS[1])
    healthy = {primary.name: ("leader", "running", 1), replica.name: ("replica", "streaming", 1)}
    eventually("a replica", lambda: members() == healthy)
    sql(DATABASE_HOSTS[0], "create table rows (number int)")
    started = sql(DATABASE_HOSTS[0], "select pg_postmaster_start_time()")

    inserts = Writer(lambda number: sql(DATABASE_HOSTS[0], f"insert into rows values ({number})"))
    deployment.migrate_under_puts()
    # The leader's key expires after this time unless Patroni renews it in raftkv.
    deadline = time.monotonic() + PATRONI_TTL_SECONDS + 5
    while time.monotonic() < deadline:
        inserts.wait_for_more(10)
    inserts.stop()
    assert list(inserts.acknowledged) == list(range(1, len(inserts.acknowledged) + 1))
    assert members() == healthy
    assert sql(DATABASE_HOSTS[0], "select pg_postmaster_start_time()") == started

    http(
        f"http://{DATABASE_HOSTS[0]}:8008/switchover",
        {"leader": primary.name, "candidate": replica.name},
    )
    eventually("a switchover", lambda: members().get(replica.name) == ("leader", "running", 2))
    assert int(sql(DATABASE_HOSTS[1], "select count(*) from rows")) == len(inserts.acknowledged)
    primary.assert_running()
    replica.assert_running()
    deployment.check_pause()
