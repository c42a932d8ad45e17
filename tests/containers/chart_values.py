"""Upgrades releases of an older chart, and changes the values for their pods and their Service."""

from chart_input import create_certificates
from kubernetes import TOOLS
from manual import PAGE
from release import Release, cluster, create_backup_claim, older_chart, step
from sandbox import eventually, run

# Each pair is a port and whether it has UDP. The list starts after the default, (7420, True).
PORT_CHANGES = [(7420, False), (7420, False), (7420, True), (2379, True), (7420, False), (2379, True)]


def pods(folder):
    with cluster(folder) as kubernetes:
        kv, kubectl = Release(kubernetes, "kv", helm_version=3), kubernetes.kubectl

        def change(*values, flags=()):
            kv.helm(*values, flags=["--reuse-values", *flags])
            kv.settles(3)
            assert kv.cli("get", "kept").strip() == "value"
            kv.cli("put", "kept", "value")
            return kv.get("pod/kv-0")["spec"]["securityContext"]

        step("upgrade a release of an older chart, which has none of the newer values")
        kv.helm(chart=older_chart(folder))
        kv.settles(3)
        kv.cli("put", "kept", "value")
        assert change()["runAsUser"] == 65532

        step("omit the IDs")
        assert not {"runAsUser", "runAsGroup", "fsGroup"} & set(change("runAs.omit=true"))
        step("change only the user, and then the group")
        assert change("runAs.omit=false", "runAs.user=1000650000", "runAs.group=65532")["runAsUser"] == 1000650000

        step("the nodes take etcd's certificates from a further volume")
        etcd = create_certificates(folder, "etcd")
        keys = {"ca.crt": "ca.crt", "tls.crt": "server.crt", "tls.key": "server.key"}
        kubectl("create", "secret", "generic", "etcd-server", *[f"--from-file={k}={etcd / v}" for k, v in keys.items()])
        (folder / "etcd.yaml").write_text(PAGE.block("extraVolumes", "yaml"))
        create_backup_claim(kubernetes)
        kubectl("create", "serviceaccount", "uploader")
        backup = ["enabled=true", "claimName=backups", "serviceAccountName=uploader", "resources.limits.memory=300Mi"]
        values = ["runAs.group=1000650000", *[f"backup.{value}" for value in backup]]
        assert change(*values, flags=["--values", folder / "etcd.yaml"])["fsGroup"] == 1000650000
        options = ["--endpoints", kv.service, "--cacert", "ca.crt", "--cert", "server.crt", "--key", "server.key"]
        assert run(TOOLS / "etcd/etcdctl", *options, "get", "kept", cwd=etcd).split() == ["kept", "value"]

        step("the backup has its own service account and resources")
        kubectl("create", "job", "backup", "--from=cronjob/kv-backup")
        kubectl("wait", "--for=condition=complete", "job/backup", "--timeout=120s")
        pod = kv.get("pods", "--selector=job-name=backup")["items"][0]["spec"]
        assert pod["serviceAccountName"] == "uploader", pod
        assert pod["containers"][0]["resources"]["limits"] == {"memory": "300Mi"}, pod


def ports(folder):
    with cluster(folder) as kubernetes:
        older = older_chart(folder)
        for version in [4, 3]:
            kv = Release(kubernetes, f"helm-{version}", version)
            kv.helm("replicas=1", "service.type=NodePort", chart=older)
            kv.settles(1)

            def upgrade(port, udp, *flags, kv=kv):
                values = [f"service.port={port}", f"service.udp={str(udp).lower()}"]
                kv.helm("replicas=1", "service.type=NodePort", *values, flags=flags)

            change_ports(kv, upgrade)

        step("the manual's remedies for Helm 3")
        upgrade(2379, False)
        kubernetes.helm("rollback", kv.name, version=3)
        assert ports_of(kv) == [(2379, "TCP"), (2379, "UDP")]
        upgrade(2379, False)
        kv.shell(PAGE.code("kubectl annotate").replace(" kv ", f" {kv.name} "))
        upgrade(2379, False, "--force")
        upgrade(2379, True)
        refused = kubernetes.helm("rollback", kv.name, version=3, check=False)
        assert PAGE.code("Required value") in refused.stderr, refused
        history = kv.kubernetes.helm("history", kv.name, "--max=3").stdout.splitlines()
        kubernetes.helm("rollback", kv.name, history[1].split()[0], "--force", version=3)
        assert ports_of(kv) == [(2379, "TCP")]


def change_ports(kv, upgrade):
    """`upgrade` applies a port and whether it has UDP to a release whose Service has node ports."""
    before = kv.get("service", kv.name)["spec"]
    for port, udp in PORT_CHANGES:
        step(f"{kv.name}: port {port} {'with' if udp else 'without'} UDP")
        upgrade(port, udp)
        assert ports_of(kv) == [(port, "TCP"), (port, "UDP")][: 1 + udp], ports_of(kv)
        after = kv.get("service", kv.name)["spec"]
        assert after["clusterIP"] == before["clusterIP"]
        assert {it["nodePort"] for it in after["ports"]} == {before["ports"][0]["nodePort"]}, (before, after)
        endpoint = f"{after['clusterIP']}:{port}"
        eventually("a write", lambda endpoint=endpoint: kv.cli("put", "key", "value", "-o", "json", endpoint=endpoint))


def ports_of(kv):
    return [(it["port"], it["protocol"]) for it in kv.get("service", kv.name)["spec"]["ports"]]
