"""A release of deploy/helm/raftkv on a real Kubernetes, under the restricted Pod Security profile."""

import base64
import json
import shlex
from contextlib import contextmanager

from kubernetes import TOOLS, Kubernetes
from manual import ROOT
from sandbox import eventually, run
from with_podman import ARCHIVE

CHART = ROOT / "deploy/helm/raftkv"
# The last chart before the values runAs and extraVolumes, and before the Job read the volumes.
OLDER_COMMIT = "46cb5d9"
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
    def __init__(self, kubernetes, name, helm_version=4):
        self.helm_version = helm_version
        self.kubernetes, self.kubectl, self.name = kubernetes, kubernetes.kubectl, name
        self.files, self.service = kubernetes.folder / name, f"{name}.default.svc.cluster.local:7420"

    def helm(self, *values, check=True, flags=(), chart=CHART):
        """Installs or upgrades the release. The values of earlier calls do not apply."""
        options = [f"--set={value}" for value in [*SMALL, *values]]
        words = ["upgrade", "--install", self.name, chart, *options, *flags]
        return self.kubernetes.helm(*words, check=check, version=self.helm_version)

    def render(self, *values):
        options = [f"--set={value}" for value in [*SMALL, *values]]
        return self.kubernetes.helm("template", self.name, CHART, "--kube-version=1.34.0", *options).stdout

    def shell(self, commands, values_file=""):
        """Runs commands of the manual, with the values that this small cluster needs."""
        folder = self.kubernetes.folder / "checkout"
        if not folder.exists():
            folder.mkdir()
            (folder / "deploy").symlink_to(ROOT / "deploy")
        (folder / "values.yaml").write_text(values_file)
        values = [*SMALL, "image.repository=localhost/raftkv", "image.tag=latest", "antiAffinity=preferred"]
        helm = f'helm() {{ command helm "$@" --set {shlex.quote(",".join(values))}; }}'
        run("bash", "-ec", f"{helm}\n{commands}", cwd=folder, env=self.kubernetes.environment)

    def get(self, *what):
        return json.loads(self.kubectl("get", *what, "-o", "json"))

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


def older_chart(folder):
    run("git", "archive", "--output", folder / "older.tar", OLDER_COMMIT, "deploy", cwd=ROOT)
    run("tar", "--extract", "--file", "older.tar", cwd=folder)
    return folder / "deploy/helm/raftkv"


def create_backup_claim(kubernetes):
    claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
    claim = {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "backups"}, "spec": claim}
    kubernetes.kubectl("create", "-f", "-", input=json.dumps(claim))


def step(text):
    print(f"-- {text}", flush=True)
