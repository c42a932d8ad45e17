"""Gives the Helm chart wrong values, missing Secrets and volumes that do not belong to it."""

import shutil

from release import CHART, Release, cluster, step
from sandbox import eventually, run

NO_CLIENT_PORT_BETWEEN_PODS = """table inet pods { chain between { type filter hook forward priority 0;
    th dport 7420 drop; }; }"""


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
            ("image.pullSecrets={registry}", "pullSecrets"),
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


def mistakes(folder):
    with cluster(folder) as kubernetes:
        kv, kubectl = Release(kubernetes, "kv"), kubernetes.kubectl
        step("correct the image of a failed installation")
        assert kv.helm("image.tag=missing", check=False, flags=["--timeout=5s"]).returncode != 0
        kv.helm(flags=["--timeout=60s"])
        kv.settles(3)
        kv.cli("put", "kept", "value")

        step("a change that Kubernetes would refuse removes no member")
        assert kv.helm("replicas=1", "persistence.size=9Gi", check=False).returncode != 0
        kv.logs("job/kv-scale", "persistence.size cannot change")
        kv.settles(3)

        step("missing Secrets are created again, but only with the cluster's CA")
        authority = kubectl("get", "secret", "kv-ca", "-o", "json")
        kubectl("delete", "secret", "kv-ca", "kv-client", "kv-issuer")
        assert kv.helm(check=False).returncode != 0
        kv.logs("job/kv-prepare", "cannot be created without kv-ca")
        kubectl("create", "-f", "-", input=authority)
        kv.helm()

        step("renew the client's certificate")
        kubectl("delete", "secret", "kv-client")
        shutil.rmtree(kv.files)
        kv.helm()
        assert kv.cli("get", "kept").strip() == "value"

        step("a new installation creates no CA for the volumes of an earlier one")
        secrets = kubectl("get", "secret", "kv-ca", "kv-client", "kv-issuer", "-o", "json")
        kubernetes.helm("uninstall", "kv", "--wait")
        kubectl("delete", "secret", "kv-ca", "kv-client", "kv-issuer")
        assert kv.helm(check=False).returncode != 0
        kv.logs("job/kv-prepare", "cannot be created without kv-ca")
        kubectl("create", "-f", "-", input=secrets)
        kv.helm()
        kv.settles(3)

        step("a pod that was removed while it was down comes back and reaches no leader at first")
        kubectl("scale", "statefulset/kv", "--replicas=2")
        kubectl("wait", "--for=delete", "pod/kv-2", "--timeout=60s")
        kv.helm("replicas=1", flags=["--force-conflicts"])
        kv.settles(1)
        # The kubelet cannot start the pod until the firewall is in place, because its volume is missing.
        volume = volume_of(kubernetes, "data-kv-2")
        hidden = volume.rename(volume.with_name("hidden"))
        kv.helm("replicas=3")
        run("nft", NO_CLIENT_PORT_BETWEEN_PODS)
        hidden.rename(volume)
        kv.logs("kv-2", "serving node=3")
        run("nft", "delete table inet pods")
        assert kv.settles(3) == [1, 4, 5]

        step("the volumes of two pods are swapped")
        kubernetes.helm("uninstall", "kv", "--wait")
        eventually("the end of the pods", lambda: not kubectl("get", "pods", "-l", kv.selector(), "-o", "name"))
        first, second = (volume_of(kubernetes, f"data-kv-{ordinal}") for ordinal in [0, 1])
        swap(first, second)
        kv.helm()
        kv.logs("kv-0", "the volume belongs to the pod kv-1")
        kv.logs("kv-1", "the volume belongs to the pod kv-0")
        kubectl("scale", "statefulset/kv", "--replicas=0")
        kubectl("wait", "--for=delete", "pod/kv-0", "pod/kv-1", "--timeout=60s")
        swap(first, second)
        kubectl("scale", "statefulset/kv", "--replicas=3")
        kv.settles(3)
        assert kv.cli("get", "kept").strip() == "value"


def volume_of(kubernetes, claim):
    return kubernetes.folder / "volumes" / kubernetes.kubectl("get", "pvc", claim, "-o", "jsonpath={.spec.volumeName}")


def swap(first, second):
    aside = first.rename(first.with_name("aside"))
    second.rename(first)
    aside.rename(second)


def create_secrets(kubernetes, folder, cluster_name):
    """Replaces the Secrets of the release kv by certificates from OpenSSL, and restarts its pod."""
    files = create_certificates(folder, cluster_name)
    for name in ["issuer", "client"]:
        keys = {"ca.crt": "ca.crt", "tls.crt": f"{name}.crt", "tls.key": f"{name}.key"}
        sources = [f"--from-file={key}={files / file}" for key, file in keys.items()]
        kubernetes.kubectl("delete", "secret", f"kv-{name}", "--ignore-not-found")
        kubernetes.kubectl("create", "secret", "generic", f"kv-{name}", *sources)
    kubernetes.kubectl("delete", "pod", "kv-0")


def create_certificates(folder, cluster_name):
    """Returns a directory with a CA, an issuer, a client's certificate and one for the Service kv."""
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
            ("server", "/CN=etcd", ["basicConstraints=critical,CA:false", "subjectAltName=DNS:kv.default.svc.cluster.local"]),
        ]:
            options = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-noenc", "-days", "365"]
            options += [] if name == "ca" else ["-CA", "ca.crt", "-CAkey", "ca.key"]
            options += [word for extension in extensions for word in ["-addext", extension]]
            options += ["-config", "/dev/null", "-subj", subject, "-keyout", f"{name}.key", "-out", f"{name}.crt"]
            run("openssl", "req", "-x509", *options, cwd=files)
    return files
