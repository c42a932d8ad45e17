"""Applies the output of `helm template`, as Argo CD and users of kubectl do."""

import json
import re

from chart_values import change_ports
from manual import PAGE
from release import Release, cluster, step
from sandbox import eventually

KINDS = (
    "secrets,configmaps,persistentvolumeclaims,services,statefulsets,poddisruptionbudgets,networkpolicies,"
    "cronjobs,jobs,serviceaccounts,roles,rolebindings"
)
SYNC_OPTIONS, COMPARE_OPTIONS = "argocd.argoproj.io/sync-options", "argocd.argoproj.io/compare-options"
SECRETS = ["secret/kv-ca", "secret/kv-client", "secret/kv-issuer"]
RECORDS = ["configmap/kv-founders", "configmap/kv-scaled"]


class Application:
    """Follows Argo CD's rules for label tracking, with pruning. Annotation tracking deletes only a subset."""

    def __init__(self, release):
        self.release, self.kubectl = release, release.kubectl

    def sync(self, *values):
        """Returns the log of a Job that has failed, or None."""
        text = self.kubectl("create", "--dry-run=client", "-o", "json", "-f", "-", input=self.release.render(*values))
        objects = [json.loads(it) for it in re.split(r"(?m)^(?=\{$)", text) if it]
        plain = [it for it in objects if not annotation(it, "helm.sh/hook")]
        if failure := self.run_hooks(objects, "pre"):
            return failure
        self.kubectl("apply", "-f", "-", input=json.dumps({"apiVersion": "v1", "kind": "List", "items": plain}))
        extraneous = [it for it in self.tracked() if name(it) not in map(name, objects)]
        self.remove(extraneous, "Prune=false")
        self.kubectl("rollout", "status", f"statefulset/{self.release.name}", "--timeout=240s")
        if failure := self.run_hooks(objects, "post"):
            return failure
        self.remove([it for it in objects if it not in plain])
        for it in self.tracked():
            assert name(it) in map(name, plain) or annotation(it, COMPARE_OPTIONS), f"{name(it)} is out of sync"
        return None

    def delete(self):
        """The claims become visible to Argo CD when their StatefulSet is gone, so it takes two passes."""
        for _ in range(2):
            self.remove(self.tracked(), "Delete=false")

    def run_hooks(self, objects, phase):
        hooks = [it for it in objects if re.search(f"{phase}-(install|upgrade)", annotation(it, "helm.sh/hook"))]
        self.remove(hooks)
        for hook in sorted(hooks, key=lambda it: int(annotation(it, "helm.sh/hook-weight"))):
            self.kubectl("apply", "-f", "-", input=json.dumps(hook))
            if hook["kind"] == "Job" and eventually(name(hook), lambda it=hook: self.outcome(it)) == "Failed":
                return self.kubectl("logs", name(hook))
        return None

    def outcome(self, job):
        conditions = self.release.get(name(job))["status"].get("conditions", [])
        return next((it["type"] for it in conditions if it["type"] in ("Complete", "Failed")), None)

    def tracked(self):
        """Returns the objects with the label that have no owner. A StatefulSet counts as the owner of its claims."""
        objects = self.release.get(KINDS, f"--selector=app.kubernetes.io/instance={self.release.name}")["items"]
        has_set = any(it["kind"] == "StatefulSet" for it in objects)
        objects = [it for it in objects if not (has_set and it["kind"] == "PersistentVolumeClaim")]
        return [it for it in objects if "ownerReferences" not in it["metadata"]]

    def remove(self, objects, unless=None):
        if names := [name(it) for it in objects if unless not in annotation(it, SYNC_OPTIONS).split(",")]:
            self.kubectl("delete", "--ignore-not-found", "--cascade=foreground", *names)


def name(it):
    return f"{it['kind'].lower()}/{it['metadata']['name']}"


def annotation(it, key):
    return it["metadata"].get("annotations", {}).get(key, "")


def argo_cd(folder):
    with cluster(folder) as kubernetes:
        kv, kubectl = Release(kubernetes, "kv"), kubernetes.kubectl
        application = Application(kv)

        def sync(replicas):
            assert not (failure := application.sync(f"replicas={replicas}")), failure
            kv.settles(replicas)

        step("the Secrets survive the first sync")
        sync(1)
        authority = kv.get("secret/kv-ca")["data"]
        kv.cli("put", "kept", "value")

        step("the Secrets and the volume survive the deletion of the application")
        application.delete()
        sync(1)
        assert kv.cli("get", "kept").strip() == "value"

        step("the objects of an older Job survive a sync")
        kubectl("annotate", *SECRETS, "configmap/kv-founders", f"{SYNC_OPTIONS}-", f"{COMPARE_OPTIONS}-")
        sync(3)
        assert kv.get("secret/kv-ca")["data"] == authority
        kv.get(*SECRETS, *RECORDS)

        step("a change that Kubernetes would refuse removes no member")
        assert "persistence.storageClass cannot change" in application.sync("replicas=1", "persistence.storageClass=x")
        kv.settles(3)

        step("after the loss of all Secrets and ConfigMaps, a sync creates no CA")
        saved = kubectl("get", "secret/kv-ca", "-o", "json")
        kubectl("delete", *SECRETS, *RECORDS, "configmap/kv-replicas")
        assert "cannot be created without kv-ca" in application.sync()
        assert not kubectl("get", *SECRETS, "--ignore-not-found")

        step("with the CA back, a sync changes the members, although it has no record of their number")
        kubectl("create", "-f", "-", input=saved)
        sync(1)
        kv.get(*SECRETS, *RECORDS)
        assert kv.cli("get", "kept").strip() == "value"


def with_kubectl(folder):
    with cluster(folder) as kubernetes:
        kv = Release(kubernetes, "kv")
        step("a single kubectl apply creates the volumes and the Jobs at the same time")
        kubernetes.kubectl("apply", "-f", "-", input=kv.render("replicas=1", "service.type=NodePort"))
        kv.settles(1)
        assert not kubernetes.kubectl("get", "configmap/kv-scaled", "--ignore-not-found")
        authority = kv.get("secret/kv-ca")["data"]

        def upgrade(port, udp, replicas=1):
            values = {"replicas": replicas, "service": {"type": "NodePort", "port": port, "udp": udp}}
            kv.shell(PAGE.block("kubectl apply"), json.dumps(values))

        change_ports(kv, upgrade)
        step("scale")
        upgrade(7420, True, replicas=3)
        kv.settles(3)
        assert kv.get("secret/kv-ca")["data"] == authority
