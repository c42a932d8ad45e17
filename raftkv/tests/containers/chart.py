"""Installs deploy/helm/raftkv with Helm on a real Kubernetes, under the restricted Pod Security profile."""

import base64
import json
import subprocess
from contextlib import contextmanager

from kubernetes import Kubernetes
from load import Load
from sandbox import eventually, run
from with_podman import ARCHIVE, ROOT

CHART = ROOT / "deploy/helm/raftkv"
SMALL = [
    "image.pullPolicy=Never",
    "resources.requests.cpu=10m",
    "resources.requests.memory=256Mi",
    "resources.limits.memory=256Mi",
    "settings.RAFTKV_STORAGE_LOG_SEGMENT_MIB=4",
]
# The clients run with this group, which cannot reach the pods except through a Service.
OUTSIDERS = 4242
FIREWALL = f"""table inet outsiders {{ chain out {{ type filter hook output priority 0;
    meta skgid {OUTSIDERS} ip daddr 10.244.0.0/16 th dport 7420 ct status & dnat == 0 drop; }}; }}"""


class Release:
    def __init__(self, kubernetes, name):
        self.kubernetes, self.kubectl, self.name = kubernetes, kubernetes.kubectl, name
        self.files = kubernetes.folder / name

    def helm(self, *values, check=True):
        """Installs or upgrades the release. The values of earlier calls do not apply."""
        options = [f"--set={value}" for value in [*SMALL, *values]]
        return self.kubernetes.helm("upgrade", "--install", self.name, CHART, *options, check=check)

    def cli(self, *arguments, endpoint=None):
        if not self.files.exists():
            data = json.loads(self.kubectl("get", "secret", f"{self.name}-client", "-o", "json"))["data"]
            self.files.mkdir()
            for name, text in data.items():
                (self.files / name).write_bytes(base64.b64decode(text))
        endpoint = endpoint or f"{self.name}.default.svc.cluster.local:7420"
        options = ["--endpoints", endpoint, "--ca", "ca.crt", "--cert", "tls.crt", "--key", "tls.key"]
        return run("raftkv-cli", *options, *arguments, cwd=self.files, group=OUTSIDERS)

    def settles(self, count):
        """Waits until this many pods are ready and are working voters. Returns their IDs."""

        def ids():
            self.kubectl("rollout", "status", f"statefulset/{self.name}", "--timeout=5s")
            pods = json.loads(self.kubectl("get", "pods", "-l", self.selector(), "-o", "json"))["items"]
            if len(pods) != count or any("deletionTimestamp" in pod["metadata"] for pod in pods):
                return None
            nodes = [json.loads(line) for line in self.cli("health", "--strict", "-o", "json").splitlines()]
            is_good = len(nodes) == count and all(node["cluster_health"] == "ok" for node in nodes)
            return is_good and [node["id"] for node in nodes]

        return eventually(f"{count} working voters of {self.name}", ids, seconds=240)

    def selector(self):
        return f"app.kubernetes.io/instance={self.name},app.kubernetes.io/component=node"

    def logs(self, what, words):
        eventually(f'"{words}" in the log of {what}', lambda: words in self.kubectl("logs", what))

    def delete_volume(self, ordinal):
        self.kubectl("delete", f"pvc/data-{self.name}-{ordinal}", f"pod/{self.name}-{ordinal}")


@contextmanager
def cluster(folder):
    with Kubernetes(folder / "kubernetes") as kubernetes:
        kubernetes.load_image(ARCHIVE)
        kubernetes.kubectl("label", "namespace", "default", "pod-security.kubernetes.io/enforce=restricted")
        run("nft", FIREWALL)
        try:
            yield kubernetes
        except BaseException:
            print(kubernetes.kubectl("get", "pods,pvc", "-o", "wide", check=False))
            print(kubernetes.kubectl("logs", "-l", "app.kubernetes.io/name=raftkv", "--prefix", "--tail=6", check=False))
            raise
        finally:
            run("nft", "delete table inet outsiders")


def step(text):
    print(f"-- {text}", flush=True)


def life_of_a_cluster(folder):
    with cluster(folder) as kubernetes:
        kv, kubectl = Release(kubernetes, "kv"), kubernetes.kubectl
        step("install")
        kv.helm()
        assert kv.settles(3) == [1, 2, 3]
        assert "kv-ca" not in kubectl("get", "pods", "-o", "json")
        with Load(kv.cli):
            step("delete the leader's pod, which gets a new address")
            nodes = map(json.loads, kv.cli("status", "-o", "json").splitlines())
            kubectl("delete", "pod", next(node["name"] for node in nodes if node["role"] == "leader"))
            kv.settles(3)
            step("delete a volume")
            kv.delete_volume(0)
            assert kv.settles(3) == [1, 2, 3]
            for count, ids in [(5, [1, 2, 3, 4, 5]), (3, [1, 2, 3]), (1, [1]), (3, [1, 6, 7])]:
                step(f"scale to {count}")
                kv.helm(f"replicas={count}")
                assert kv.settles(count) == ids
            step("upgrade")
            claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
            claim = {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "backups"}, "spec": claim}
            kubectl("create", "-f", "-", input=json.dumps(claim))
            kv.helm("settings.RAFTKV_LOGGING_FORMAT=json", "backup.enabled=true", "backup.claimName=backups")
            kv.settles(3)
            kv.logs("kv-0", '"level":"INFO"')

        step("use kubectl port-forward")
        forward = ["kubectl", "port-forward", "service/kv", "7420"]
        with subprocess.Popen(forward, env=kubernetes.environment, stdout=subprocess.PIPE, text=True) as forwarding:
            try:
                assert forwarding.stdout.readline().startswith("Forwarding from 127.0.0.1:7420")
                kv.cli("health", "--strict", endpoint="127.0.0.1:7420")
                kv.cli("put", "kept", "value", endpoint="127.0.0.1:7420")
            finally:
                forwarding.terminate()

        step("back up")
        kubectl("create", "job", "backup", "--from=cronjob/kv-backup")
        kubectl("wait", "--for=condition=complete", "job/backup", "--timeout=120s")
        file = kubectl("logs", "job/backup").strip().splitlines()[-1].removeprefix("/backups/")

        step("refuse to scale down past a majority")
        kubectl("scale", "statefulset/kv", "--replicas=1")
        kubectl("wait", "--for=delete", "pod/kv-1", "pod/kv-2", "--timeout=60s")
        assert kv.helm("replicas=1", check=False).returncode != 0
        kv.logs("job/kv-scale", "nothing was changed")
        kubectl("scale", "statefulset/kv", "--replicas=3")
        kv.settles(3)
        assert kv.cli("get", "kept").strip() == "value"
        kubernetes.helm("uninstall", "kv")

        step("restore, grow, and lose the founder's volume")
        new = Release(kubernetes, "new")
        new.helm("replicas=1", "restore.claimName=backups", f"restore.file={file}")
        new.settles(1)
        new.cli("put", "later", "value")
        new.helm("replicas=1")
        new.settles(1)
        new.helm("replicas=3")
        new.settles(3)
        new.delete_volume(0)
        new.settles(3)
        assert [new.cli("get", key).strip() for key in ["kept", "later"]] == ["value", "value"]


def other_input(folder):
    with cluster(folder) as kubernetes:
        kv, kubectl = Release(kubernetes, "kv"), kubernetes.kubectl
        step("values that are refused")
        for value, words in [
            ("replicas=4", "1, 3, 5 or 7"),
            ("resources.limits.memory=0.1Gi", "at least 256Mi"),
            ("resources.limits.memory=200000000", "at least 256Mi"),
            ("settings.RAFTKV_RESOURCES_MEMORY_MIB=8000", "exceeds resources.limits.memory"),
            ("restore=null", "specifications of the schema"),
            ("replica=3", "replica"),
            ("backup.enabled=true", "one destination"),
            ("settings.RAFTKV_NODE_ID=1", "determined by the chart"),
        ]:
            refused = kv.helm(value, check=False)
            assert refused.returncode != 0 and words in refused.stderr, refused

        step("objects for other operators")
        switches = ["serviceMonitor", "alertRules", "grafanaDashboard"]
        options = [f"--set=monitoring.{switch}=true" for switch in switches]
        options += ["--set=certificates.source=cert-manager", "--set=antiAffinity=required"]
        kubernetes.helm("lint", CHART, *options)
        rendered = kubernetes.helm("template", "kv", CHART, "--kube-version=1.34.0", *options).stdout
        for words in ["kind: ServiceMonitor", "alert: RaftkvNoLeader", "grafana_dashboard", "raftkv://kv-default/"]:
            assert words in rendered, words

        step("a missing Secret")
        kv.helm("replicas=1", "certificates.source=existing")
        kv.logs("kv-0", "the Secret with the issuer does not exist")
        step("Secrets from another tool, with the fields that the chart asks cert-manager for")
        create_secrets(kubernetes, folder, "first")
        kv.settles(1)
        kv.cli("put", "kept", "value")

        step("a volume from another cluster")
        create_secrets(kubernetes, folder, "second")
        kv.logs("kv-0", "the volume belongs to cluster first")
        create_secrets(kubernetes, folder, "first")
        kv.settles(1)
        assert kv.cli("get", "kept").strip() == "value"

        step("kubectl scale")
        kubectl("scale", "statefulset/kv", "--replicas=3")
        kv.logs("kv-2", "helm upgrade, not with kubectl scale")
        kv.helm("replicas=3", "certificates.source=existing")
        kv.settles(3)

        step("a founder that has lost its volume founds no second cluster")
        kubernetes.helm("uninstall", "kv", "--wait")
        kubectl("delete", "pvc/data-kv-0")
        kv.helm("replicas=1", "certificates.source=existing")
        kv.logs("kv-0", "the volume is empty, and no leader responds")
        kubernetes.helm("uninstall", "kv", "--wait")
        kv.helm("replicas=3", "certificates.source=existing")
        kv.settles(3)
        assert kv.cli("get", "kept").strip() == "value"


def create_secrets(kubernetes, folder, cluster_name):
    """Replaces the Secrets of the release kv by certificates from OpenSSL, and restarts its pod."""
    files = folder / cluster_name
    signer = ["basicConstraints=critical,CA:true", "keyUsage=critical,keyCertSign,cRLSign"]
    client = ["basicConstraints=critical,CA:false", "extendedKeyUsage=clientAuth"]
    client += [f"subjectAltName=URI:raftkv://{cluster_name}/client/admin"]
    if not files.exists():
        files.mkdir()
        for name, subject, extensions in [
            ("ca", f"/O={cluster_name}/CN=raftkv authority", signer),
            ("issuer", f"/O={cluster_name}/CN=raftkv issuer", signer),
            ("client", "/CN=admin", client),
        ]:
            options = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-noenc", "-days", "365"]
            options += [] if name == "ca" else ["-CA", "ca.crt", "-CAkey", "ca.key"]
            options += [word for extension in extensions for word in ["-addext", extension]]
            options += ["-config", "/dev/null", "-subj", subject, "-keyout", f"{name}.key", "-out", f"{name}.crt"]
            run("openssl", "req", "-x509", *options, cwd=files)
    for name in ["issuer", "client"]:
        keys = {"ca.crt": "ca.crt", "tls.crt": f"{name}.crt", "tls.key": f"{name}.key"}
        sources = [f"--from-file={key}={files / file}" for key, file in keys.items()]
        kubernetes.kubectl("delete", "secret", f"kv-{name}", "--ignore-not-found")
        kubernetes.kubectl("create", "secret", "generic", f"kv-{name}", *sources)
    kubernetes.kubectl("delete", "pod", "kv-0")
