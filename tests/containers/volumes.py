"""A volume provisioner that gives each claim of the default StorageClass a new directory."""

import http.client
import shutil
import threading

PROVISIONER = "raftkv.test/directory"
VOLUMES = "/api/v1/persistentvolumes"
STORAGE_CLASS = {
    "metadata": {
        "name": "standard",
        "annotations": {"storageclass.kubernetes.io/is-default-class": "true"},
    },
    "provisioner": PROVISIONER,
}


class Provisioner(threading.Thread):
    """Keeps the volume of a claim in `folder/pvc-<UID of the claim>`, and deletes both together.

    Any user can write to a volume, and a pod's `fsGroup` is applied to it. Its capacity is not
    enforced.
    """

    def __init__(self, folder, api, node, log):
        super().__init__(daemon=True)
        self.folder, self.api, self.node, self.log = folder, api, node, log
        self.stopping = threading.Event()
        api("POST", "/apis/storage.k8s.io/v1/storageclasses", STORAGE_CLASS)

    def run(self):
        while not self.stopping.wait(0.5):
            try:
                self.reconcile()
            except (OSError, http.client.HTTPException) as error:
                with self.log.open("a") as log:
                    print(error, file=log)

    def stop(self):
        self.stopping.set()
        self.join()

    def reconcile(self):
        volumes = {it["metadata"]["name"]: it for it in self.api("GET", VOLUMES)["items"]}
        for claim in self.api("GET", "/api/v1/persistentvolumeclaims")["items"]:
            name, metadata = f"pvc-{claim['metadata']['uid']}", claim["metadata"]
            # The controller manager adds this annotation if no existing volume fits the claim.
            wanted = metadata.get("annotations", {}).get("volume.kubernetes.io/storage-provisioner")
            if wanted == PROVISIONER and name not in volumes and "volumeName" not in claim["spec"]:
                self.create(name, claim)
        for name, volume in volumes.items():
            is_released = volume["status"].get("phase") == "Released"
            is_retained = volume["spec"]["persistentVolumeReclaimPolicy"] == "Retain"
            if is_released and not is_retained and (self.folder / name).exists():
                self.api("DELETE", f"{VOLUMES}/{name}")
                shutil.rmtree(self.folder / name)

    def create(self, name, claim):
        path = self.folder / name
        path.mkdir(parents=True, exist_ok=True)
        path.chmod(0o777)
        on_node = {"key": "kubernetes.io/hostname", "operator": "In", "values": [self.node]}
        spec = {
            "accessModes": claim["spec"]["accessModes"],
            "capacity": claim["spec"]["resources"]["requests"],
            "claimRef": {key: claim["metadata"][key] for key in ["namespace", "name", "uid"]},
            "local": {"path": str(path)},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [on_node]}]}},
            "persistentVolumeReclaimPolicy": "Delete",
            "storageClassName": claim["spec"]["storageClassName"],
        }
        metadata = {"name": name, "annotations": {"pv.kubernetes.io/provisioned-by": PROVISIONER}}
        self.api("POST", VOLUMES, {"metadata": metadata, "spec": spec})
