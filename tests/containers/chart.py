"""Takes a release of the Helm chart through the life of a cluster, under load."""

import json
import subprocess

from load import Load
from manual import PAGE
from release import Release, cluster, create_backup_claim, step


def life_of_a_cluster(folder):
    with cluster(folder) as kubernetes:
        kv, kubectl = Release(kubernetes, "kv"), kubernetes.kubectl
        step("install")
        kv.shell(PAGE.block("helm install kv"))
        assert kv.settles(3) == [1, 2, 3]
        assert "kv-ca" not in kubectl("get", "pods", "-o", "json")
        with Load(kv.cli) as load:
            step("delete the leader's pod, which gets a new address")
            nodes = map(json.loads, kv.cli("status", "-o", "json").splitlines())
            kubectl("delete", "pod", next(node["name"] for node in nodes if node["role"] == "leader"))
            kv.settles(3)
            step("delete a volume")
            kv.delete_volume(0)
            assert kv.settles(3) == [1, 2, 3]
            step("scale to 5")
            kv.shell(PAGE.block("replicas=5"))
            assert kv.settles(5) == [1, 2, 3, 4, 5]
            for count, ids in [(3, [1, 2, 3]), (1, [1]), (3, [1, 6, 7])]:
                step(f"scale to {count}")
                kv.helm(f"replicas={count}")
                assert kv.settles(count) == ids
            step("upgrade")
            create_backup_claim(kubernetes)
            with Load(kv.etcdctl, "etcd"):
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
            acknowledged = max(load.history).revision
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
        kv.shell(PAGE.block("kubectl delete"))
        assert "kv-" not in kubectl("get", "pvc,secret,configmap,job", "-o", "name")

        step("restore, grow, and lose the founder's volume")
        new = Release(kubernetes, "new")
        restore, finish, grow = PAGE.block("restore.file").replace("FILE", file).splitlines()
        new.shell(restore)
        new.settles(1)
        restored = json.loads(new.cli("get", "register", "-o", "json"))
        writes = sorted(operation for operation in load.history if not operation.is_read)
        write = writes[restored["version"] - 1]
        assert write.value == restored["value"] and write.revision >= acknowledged, (restored, write, acknowledged)
        new.cli("put", "later", "value")
        new.shell(finish)
        new.settles(1)
        with Load(new.cli, "restored"):
            new.shell(grow)
            new.settles(3)
            new.delete_volume(0)
            new.settles(3)
        assert [new.cli("get", key).strip() for key in ["kept", "later"]] == ["value", "value"]
