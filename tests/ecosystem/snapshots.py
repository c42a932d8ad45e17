"""Restores snapshots of etcd with raftkv and with etcd, and compares the responses of both."""

import base64
import json
import shlex
import shutil
from pathlib import Path

import certificates
import etcd
from gateway import Gateway, Refused, encode
from processes import TOOLS, Process, eventually, run
from programs import http

VERSIONS = ["etcd-3.4", "etcd-3.5", "etcd-3.6", "etcd"]
HOST = "127.0.0.1"
ETCD_PORT, RAFTKV_PORT = 2379, 7420
EVERYTHING = {"key": encode("\0"), "range_end": encode("\0")}
# bcrypt ignores all but the first 72 bytes.
PASSWORDS = {"root": "root-secret", "app": "pässword", "long": "x" * 72}


def each_version():
    create_certificates()
    for version in VERSIONS:
        source = start_etcd(version, f"{version}-source")
        revisions = fill(gateway(ETCD_PORT))
        enable_access_control()
        save(source, version, f"--user=root:{PASSWORDS['root']}")
        processes = restore_both(version, version)
        root = ("root", PASSWORDS["root"])
        compare_keys(root, revisions)
        compare_leases(root)
        compare_access(root)
        for process in processes:
            process.crash()


def kubernetes():
    """An API server writes the snapshot, and then finds its objects in raftkv."""
    create_certificates()
    certificates.issue("kubernetes", "/CN=kubernetes", [HOST])
    source = start_etcd("etcd", "source")
    server = start_api_server(ETCD_PORT)
    maps = "/api/v1/namespaces/default/configmaps"
    eventually("a ConfigMap", lambda: api(maps, {"metadata": {"name": "first"}}))
    for number in range(20):
        api(maps, {"metadata": {"name": f"map-{number}"}, "data": {"text": "x" * 1000 * number}})
    compacted = int(api(f"{maps}/map-10")["metadata"]["resourceVersion"])
    api(f"{maps}/first", method="DELETE")
    objects = api(maps)["items"]
    server.crash()
    store = gateway(ETCD_PORT)
    store.call("kv/compaction", {"revision": compacted, "physical": True})
    # A short lease would expire in one store before the other.
    eventually("the end of the short leases", lambda: revoke_short_leases(store))
    latest = int(store.call("kv/range", {"key": encode("x")})["header"]["revision"])
    save(source, "kubernetes")

    restore_both("etcd", "kubernetes")
    compare_keys(None, range(compacted, latest + 1))
    compare_leases(None)
    start_api_server(RAFTKV_PORT)
    assert api(maps)["items"] == objects
    assert int(api(maps, {"metadata": {"name": "later"}})["metadata"]["resourceVersion"]) > latest


def revoke_short_leases(store):
    """Fails if a lease expires meanwhile."""
    for lease in store.call("lease/leases", {}).get("leases", []):
        if int(store.call("lease/timetolive", lease).get("grantedTTL", 0)) < 600:
            store.call("lease/revoke", lease)
    return True


def create_certificates():
    certificates.create_for_etcd([HOST])
    # etcd's JSON gateway refuses certificates with a common name.
    certificates.issue("nameless", "/O=programs")


def gateway(port, login=None):
    return Gateway(HOST, port, "nameless", login)


def start_etcd(version, directory):
    flags = [f"--data-dir={directory}", "--bcrypt-cost=4", *etcd.client_flags(HOST, HOST, ".")]
    process = Process(directory, TOOLS / version / "etcd", *flags)
    eventually(version, lambda: is_serving(ETCD_PORT))
    return process


def is_serving(port):
    health = http(f"https://{HOST}:{port}/health", context=certificates.context("nameless"))
    return health["health"] == "true"


def start_api_server(port):
    server = Process(
        f"kube-apiserver-{port}",
        TOOLS / "kubernetes/bin/kube-apiserver",
        f"--etcd-servers=https://{HOST}:{port}",
        "--etcd-cafile=ca.crt",
        "--etcd-certfile=client.crt",
        "--etcd-keyfile=client.key",
        "--client-ca-file=ca.crt",
        "--tls-cert-file=kubernetes.crt",
        "--tls-private-key-file=kubernetes.key",
        "--service-account-key-file=kubernetes.key",
        "--service-account-signing-key-file=kubernetes.key",
        f"--service-account-issuer=https://{HOST}:6443",
        "--service-cluster-ip-range=10.96.0.0/24",
        "--advertise-address=10.0.0.254",
    )
    eventually("the API server", lambda: api("/readyz"))
    return server


def api(path, body=None, method=None):
    return http(f"https://{HOST}:6443{path}", body, method, certificates.context("client"))


def fill(store):
    """Writes a history with a compaction, and returns the revisions that stay readable."""

    def put(key, value, lease=0):
        return {"key": encode(key), "value": encode(value), "lease": lease}

    for lease in [1, 2, 3]:
        store.call("lease/grant", {"ID": lease, "TTL": 1000 * lease})
    for number in range(150):
        store.put(f"app/{number * 7 % 60}", "v" * 50 * number)
    store.call("kv/deleterange", {"key": encode("app/1"), "range_end": encode("app/2")})
    compacted = int(store.call("kv/put", put("app/leased", "old", 1))["header"]["revision"])
    store.call("kv/put", put("other/ended", "v", 3))
    store.call("kv/put", {"key": base64.b64encode(b"\xff\x00").decode()})
    store.put("other/large", "x" * 1_000_000)
    changes = [{"request_put": put(key, "together", 1)} for key in ["app/z", "app/10", "app/a"]]
    changes.append({"request_delete_range": {"key": encode("app/3"), "range_end": encode("app/4")}})
    store.call("kv/txn", {"success": changes})
    store.call("lease/revoke", {"ID": 3})
    latest = int(store.put("app/leased", "without a lease")["header"]["revision"])
    store.call("kv/compaction", {"revision": compacted, "physical": True})
    return range(compacted, latest + 1)


def enable_access_control():
    for line in [
        *(f"user add {name}:{password}" for name, password in PASSWORDS.items()),
        "user add robot --no-password",
        "role add root",
        "role add app",
        "role add reader",
        "role grant-permission app readwrite app/ --prefix",
        "role grant-permission app read other/large",
        "role grant-permission app write x --from-key",
        "role grant-permission reader read '' --prefix",
        "user grant-role root root",
        "user grant-role app app",
        "user grant-role long reader",
        "user grant-role robot reader",
        "auth enable",
    ]:
        run(*etcd.etcdctl([HOST]), *shlex.split(line))


def save(source, name, *options):
    run(*etcd.etcdctl([HOST]), *options, "snapshot", "save", f"{name}.db")
    source.crash()


def restore_both(version, name):
    """From 3.6 on, only etcdutl restores. The etcdctl of 3.5 does the same for every version."""
    restorer = "etcd-3.4" if version == "etcd-3.4" else "etcd-3.5"
    snapshot, restored, out = f"{name}.db", f"{name}-restored", Path("out")
    run(TOOLS / restorer / "etcdctl", "snapshot", "restore", snapshot, f"--data-dir={restored}")
    shutil.rmtree(out, ignore_errors=True)
    node = f"n1={HOST}:{RAFTKV_PORT}"
    options = ["--bump-revision=0", "--allow-unknown"]
    run("raftkv", "restore", snapshot, *options, "--dir", out, "--node", node)
    files = {"CERT": "server.crt", "KEY": "server.key", "CLIENT_CA": "ca.crt"}
    settings = [f"RAFTKV_TLS_API_{key}={Path(file).resolve()}" for key, file in files.items()]
    raftkv = Process(f"{name}-raftkv", "env", *settings, "raftkv", "start", "--dir", out / "n1")
    eventually("raftkv", lambda: is_serving(RAFTKV_PORT))
    return [raftkv, start_etcd(version, restored)]


def compare(login, method, body, select=lambda response: response):
    """Returns the response of both stores, or the text of their error."""
    responses = []
    for port in [ETCD_PORT, RAFTKV_PORT]:
        try:
            response = gateway(port, login).call(method, body)
        except Refused as error:
            responses.append(json.loads(str(error).split(" ", 2)[2])["message"])
        else:
            # The IDs of the cluster and its members differ.
            response["header"] = response.get("header", {}).get("revision")
            responses.append(select(response))
    assert responses[0] == responses[1], f"{method} {body}: {str(responses)[:4000]}"
    return responses[0]


def compare_keys(login, revisions):
    for revision in [0, *revisions]:
        assert compare(login, "kv/range", {**EVERYTHING, "revision": revision})["kvs"]
    assert "compacted" in compare(login, "kv/range", {**EVERYTHING, "revision": revisions[0] - 1})
    assert "future" in compare(login, "kv/range", {**EVERYTHING, "revision": revisions[-1] + 1})
    of_etcd, of_raftkv = (events(port, login, revisions) for port in [ETCD_PORT, RAFTKV_PORT])
    assert of_etcd == of_raftkv, str([of_etcd, of_raftkv])[:4000]


def events(port, login, revisions):
    """Returns all events of the revisions, with the previous values."""
    store, found = gateway(port, login), []
    store.call("kv/range", {"key": encode("x")})
    watch = {"create_request": {**EVERYTHING, "start_revision": revisions[0], "prev_kv": True}}
    store.connection.request("POST", "/v3/watch", json.dumps(watch), store.headers)
    response = store.connection.getresponse()
    while not found or int(found[-1]["kv"]["mod_revision"]) < revisions[-1]:
        found += json.loads(response.readline())["result"].get("events", [])
    store.connection.close()
    return found


def compare_leases(login):
    def without_remaining_time(lease):
        return lease["grantedTTL"], sorted(lease.get("keys", []))

    def ids(response):
        return sorted(lease["ID"] for lease in response.get("leases", []))

    for lease in compare(login, "lease/leases", {}, ids):
        compare(login, "lease/timetolive", {"ID": lease, "keys": True}, without_remaining_time)


def compare_access(root):
    # The restore adds the user of the administrator's certificate.
    users = compare(root, "auth/user/list", {}, lambda it: set(it["users"]) - {"admin"})
    assert users == {*PASSWORDS, "robot"}
    for user in users:
        assert compare(root, "auth/user/get", {"name": user}, lambda it: it["roles"])
    assert len(compare(root, "auth/role/list", {}, lambda it: it["roles"])) == 3
    for role in ["app", "reader"]:
        assert compare(root, "auth/role/get", {"role": role}, lambda it: it["perm"])
    app = ("app", PASSWORDS["app"])
    assert compare(app, "kv/range", {"key": encode("app/z")})["kvs"]
    assert "permission denied" in compare(app, "kv/range", {"key": encode("other/ended")})
    assert "authentication failed" in compare(("app", "wrong"), "kv/range", EVERYTHING)
    assert compare(("long", "x" * 80), "kv/range", EVERYTHING)["kvs"]
    assert "authentication failed" in compare(("long", "x" * 71), "kv/range", EVERYTHING)
    assert compare(app, "kv/put", {"key": encode("app/z"), "prev_kv": True})["prev_kv"]
