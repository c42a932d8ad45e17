"""A release of deploy/helm/raftkv on a real Kubernetes, under the restricted Pod Security profile."""

import base64
import json
from contextlib import contextmanager

from kubernetes import TOOLS, Kubernetes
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
        self.files, self.service = kubernetes.folder / name, f"{name}.default.svc.cluster.local:7420"

    def helm(self, *values, check=True, flags=()):
        """Installs or upgrades the release. The values of earlier calls do not apply."""
        options = [f"--set={value}" for value in [*SMALL, *values]]
        return self.kubernetes.helm("upgrade", "--install", self.name, CHART, *options, *flags, check=check)

    def cli(self, *arguments, endpoint=None):
        if not self.files.exists():
            data = json.loads(self.kubectl("get", "secret", f"{self.name}-client", "-o", "json"))["data"]
            self.files.mkdir()
            for name, text in data.items():
                (self.files / name).write_bytes(base64.b64decode(text))
        options = ["--endpoints", endpoint or self.service, "--ca", "ca.crt", "--cert", "tls.crt", "--key", "tls.key"]
        return run("raftkv-cli", *options, *arguments, cwd=self.files, group=OUTSIDERS)

    def etcdctl(self, *arguments):
        """Runs a get or a put for a Load with etcdctl, which does not repeat a write that may have arrived."""
        options = ["--endpoints", self.service, "--cacert", "ca.crt", "--cert", "tls.crt", "--key", "tls.key"]
        words = ["--command-timeout" if word == "--timeout" else "-w" if word == "-o" else word for word in arguments]
        reply = json.loads(run(TOOLS / "etcd/etcdctl", *options, *words, cwd=self.files, group=OUTSIDERS))
        found = [pair | {"value": base64.b64decode(pair["value"]).decode()} for pair in reply.get("kvs", [])]
        return json.dumps(found[0] if found else reply["header"])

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
