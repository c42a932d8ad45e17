"""Each scenario starts a program on etcd, migrates under load, and restarts nothing.

A scenario returns the report of the migration, and the longest time for which the program's
writes failed.
"""

import base64
import json
import ssl
import time
import urllib.request

from stores import ENDPOINTS, HOSTS, TOOLS, Writer, eventually, run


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


def client_context(stores):
    context = ssl.create_default_context(cafile=stores.ca)
    # The CA has no key usage, like many CAs of etcd.
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    context.load_cert_chain(stores.certificate, stores.key)
    return context


def putter(stores):
    """Returns a function that puts a key at etcd's first endpoint."""
    context = client_context(stores)

    def put(key, value):
        pair = {"key": key, "value": value}
        body = {name: base64.b64encode(it.encode()).decode() for name, it in pair.items()}
        http(f"{ENDPOINTS[0]}/v3/kv/put", body, context=context)

    return put


def migrate_under_load(stores, writer):
    writer.wait_for_more()
    report = stores.migrate()
    writer.wait_for_more()
    return report, writer.stop()


def migrate_under_puts(stores):
    put = putter(stores)
    writer = Writer(lambda number: put(f"load/{number}", "v"))
    result = migrate_under_load(stores, writer)
    stored = run(*stores.etcdctl, "get", "--prefix", "--keys-only", "load/").split()
    assert {f"load/{number}" for number in writer.acknowledged} <= set(stored)
    return result


def elect(stores):
    """Six candidates, whose keys are not in the order of the queue."""
    names = [f"candidate-{number}" for number in range(6)]
    for count, name in enumerate(names, start=1):
        # Each member of etcd hands out lease IDs, and so keys, from a range of its own.
        endpoints = ENDPOINTS[count % 3 :] + ENDPOINTS[: count % 3]
        options = [f"--endpoints={','.join(endpoints)}", *stores.etcdctl[2:]]
        stores.start(name, stores.etcdctl[0], *options, "elect", "office", name)
        listing = [*stores.etcdctl, "get", "--prefix", "--keys-only", "office"]
        eventually(name, lambda n=count, it=listing: len(run(*it).split()) == n)
    result = migrate_under_puts(stores)
    for position, name in enumerate(names):
        eventually(f"{name} to lead", lambda it=name: it in stores.log(it).read_text())
        stores.assert_running(*names[position:])
        for waiting in names[position + 1 :]:
            assert waiting not in stores.log(waiting).read_text(), f"{waiting} leads too"
        stores.processes[name].terminate()
    return result


def traefik(stores):
    put = putter(stores)

    def add_route(name):
        put(f"traefik/http/routers/{name}/service", "ping@internal")
        put(f"traefik/http/routers/{name}/rule", f"Path(`/{name}`)")

    def is_routed(name):
        return http(f"http://127.0.0.1:8000/{name}") == b"OK"

    add_route("before")
    stores.start(
        "traefik",
        TOOLS / "traefik/bin/traefik",
        "--entrypoints.web.address=127.0.0.1:8000",
        "--ping.manualrouting=true",
        "--global.checknewversion=false",
        f"--providers.etcd.endpoints={','.join(f'{host}:2379' for host in HOSTS)}",
        f"--providers.etcd.tls.ca={stores.ca}",
        f"--providers.etcd.tls.cert={stores.certificate}",
        f"--providers.etcd.tls.key={stores.key}",
    )
    eventually("the first route", lambda: is_routed("before"))
    result = migrate_under_puts(stores)
    add_route("after")
    eventually("a route from raftkv", lambda: is_routed("after"))
    assert is_routed("before")
    stores.assert_running("traefik")
    return result


def start_kubernetes(stores):
    programs, server_key = TOOLS / "kubernetes/bin", stores.folder / "server.key"
    stores.start(
        "kube-apiserver",
        programs / "kube-apiserver",
        f"--etcd-servers={','.join(ENDPOINTS)}",
        f"--etcd-cafile={stores.ca}",
        f"--etcd-certfile={stores.certificate}",
        f"--etcd-keyfile={stores.key}",
        f"--client-ca-file={stores.ca}",
        f"--tls-cert-file={stores.folder / 'server.crt'}",
        f"--tls-private-key-file={server_key}",
        f"--service-account-key-file={server_key}",
        f"--service-account-signing-key-file={server_key}",
        "--service-account-issuer=https://127.0.0.1:6443",
        "--service-cluster-ip-range=10.0.0.0/24",
        "--advertise-address=10.1.0.1",
    )
    context = client_context(stores)
    eventually("the API server", lambda: http("https://127.0.0.1:6443/readyz", context=context))
    cluster = {"server": "https://127.0.0.1:6443", "certificate-authority": str(stores.ca)}
    user = {"client-certificate": str(stores.certificate), "client-key": str(stores.key)}
    kubeconfig = {
        "clusters": [{"name": "test", "cluster": cluster}],
        "users": [{"name": "test", "user": user}],
        "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
        "current-context": "test",
    }
    (stores.folder / "kubeconfig").write_text(json.dumps(kubeconfig))
    stores.start(
        "kube-controller-manager",
        programs / "kube-controller-manager",
        f"--kubeconfig={stores.folder / 'kubeconfig'}",
        f"--flex-volume-plugin-dir={stores.folder / 'plugins'}",
        "--secure-port=0",
    )


def kubernetes(stores):
    start_kubernetes(stores)
    context = client_context(stores)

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
    eventually("a deployment", lambda: api(deployments, {"metadata": {"name": "web"}, "spec": spec}))
    eventually("two pods", lambda: len(names("pods")) == 2)
    pods, holder = names("pods"), leader()["holderIdentity"]

    maps = "/api/v1/namespaces/default/configmaps"
    writer = Writer(lambda number: api(maps, {"metadata": {"name": f"load-{number}"}}))
    result = migrate_under_load(stores, writer)
    assert {f"load-{number}" for number in writer.acknowledged} <= names("configmaps")
    patch = {"method": "PATCH", "headers": {"Content-Type": "application/merge-patch+json"}}
    api(f"{deployments}/web", {"spec": {"replicas": 5}}, **patch)
    eventually("five pods", lambda: len(names("pods")) == 5)
    renewed = leader()["renewTime"]
    eventually("a renewal of the leader's lease", lambda: leader()["renewTime"] != renewed)
    assert pods < names("pods") and leader()["holderIdentity"] == holder
    stores.assert_running("kube-apiserver", "kube-controller-manager")
    return result


PATRONI_TTL_SECONDS = 20


def start_patroni(stores, host):
    name = f"patroni-{host}"
    password = {"password": "secret"}
    config = {
        "scope": "db",
        "name": name,
        "restapi": {"listen": f"{host}:8008", "connect_address": f"{host}:8008"},
        "etcd3": {
            "hosts": [f"{it}:2379" for it in HOSTS],
            "protocol": "https",
            "cacert": str(stores.ca),
            "cert": str(stores.certificate),
            "key": str(stores.key),
        },
        "bootstrap": {"dcs": {"ttl": PATRONI_TTL_SECONDS, "loop_wait": 2, "retry_timeout": 9}},
        "postgresql": {
            "listen": f"{host}:5432",
            "connect_address": f"{host}:5432",
            "bin_dir": str(TOOLS / "postgresql/bin"),
            "data_dir": str(stores.folder / name),
            "pgpass": str(stores.folder / f"{name}.pgpass"),
            "pg_hba": ["host all all all trust", "host replication all all trust"],
            "parameters": {"unix_socket_directories": ""},
            "authentication": {
                "superuser": {"username": "postgres", **password},
                "replication": {"username": "replicator", **password},
            },
        },
    }
    path = stores.folder / f"{name}.yml"
    path.write_text(json.dumps(config))
    # PostgreSQL refuses to run as root.
    as_user = ["unshare", "--map-user=nobody"]
    stores.start(name, *as_user, TOOLS / "patroni/bin/patroni", path)
    return name


def patroni(stores):
    def members():
        listed = http(f"http://{HOSTS[0]}:8008/cluster")["members"]
        return {it["name"]: (it["role"], it["state"], it.get("timeline")) for it in listed}

    def sql(host, statement):
        psql = TOOLS / "postgresql/bin/psql"
        return run(psql, "-h", host, "-U", "postgres", "-Atc", statement)

    primary = start_patroni(stores, HOSTS[0])
    eventually("a primary", lambda: members() == {primary: ("leader", "running", 1)})
    replica = start_patroni(stores, HOSTS[1])
    healthy = {primary: ("leader", "running", 1), replica: ("replica", "streaming", 1)}
    eventually("a replica", lambda: members() == healthy)
    sql(HOSTS[0], "create table rows (number int)")
    started = sql(HOSTS[0], "select pg_postmaster_start_time()")

    inserts = Writer(lambda number: sql(HOSTS[0], f"insert into rows values ({number})"))
    result = migrate_under_puts(stores)
    # The leader's key expires after this time unless Patroni renews it in raftkv.
    deadline = time.monotonic() + PATRONI_TTL_SECONDS + 5
    while time.monotonic() < deadline:
        inserts.wait_for_more(10)
    inserts.stop()
    assert inserts.acknowledged == list(range(1, len(inserts.acknowledged) + 1))
    assert members() == healthy
    assert sql(HOSTS[0], "select pg_postmaster_start_time()") == started

    http(f"http://{HOSTS[0]}:8008/switchover", {"leader": primary, "candidate": replica})
    eventually("a switchover", lambda: members().get(replica) == ("leader", "running", 2))
    assert int(sql(HOSTS[1], "select count(*) from rows")) == len(inserts.acknowledged)
    stores.assert_running(primary, replica)
    return result


SCENARIOS = {it.__name__: it for it in [elect, traefik, kubernetes, patroni]}
