"""The addresses of the test cluster, and the configuration of the programs on its only node."""

import hashlib
import io
import json
import platform
import shutil
import tarfile
from pathlib import Path

from sandbox import NAME_SERVER

NODE = "node"
NODE_IP = "10.244.0.1"
POD_NETWORK = "10.244.0.0/16"
SERVICE_NETWORK = "10.96.0.0/16"
API_SERVICE_IP = "10.96.0.1"
BRIDGE = "cni0"
PAUSE_IMAGE = "localhost/pause:local"
CONTAINERD_SOCKET = "/run/containerd/containerd.sock"

# host-local assigns addresses in turn, so a recreated pod gets a new address. Hairpin mode lets a
# pod reach itself through a Service.
CNI_CONFIG = {
    "cniVersion": "1.0.0",
    "name": "pods",
    "plugins": [
        {
            "type": "bridge",
            "bridge": BRIDGE,
            "hairpinMode": True,
            "ipam": {
                "type": "host-local",
                "ranges": [[{"subnet": POD_NETWORK, "gateway": NODE_IP}]],
                "routes": [{"dst": SERVICE_NETWORK, "gw": NODE_IP}],
            },
        }
    ],
}


def containerd_config(cni_folder):
    # Lowering a process's OOM score needs CAP_SYS_RESOURCE, which not every machine grants.
    return f"""\
version = 2
disabled_plugins = ["io.containerd.internal.v1.opt"]

[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "{PAUSE_IMAGE}"
restrict_oom_score_adj = true
disable_apparmor = true

[plugins."io.containerd.grpc.v1.cri".cni]
bin_dir = "/usr/lib/cni"
conf_dir = "{cni_folder}"
"""


def kubelet_config(ca, certificate, key):
    return {
        "apiVersion": "kubelet.config.k8s.io/v1beta1",
        "kind": "KubeletConfiguration",
        "authentication": {"x509": {"clientCAFile": str(ca)}},
        "tlsCertFile": str(certificate),
        "tlsPrivateKeyFile": str(key),
        "containerRuntimeEndpoint": f"unix://{CONTAINERD_SOCKET}",
        "cgroupDriver": "cgroupfs",
        "clusterDNS": [NODE_IP],
        "clusterDomain": "cluster.local",
        "resolvConf": "",
        "volumePluginDir": "/var/lib/kubelet/volume-plugins",
        "failSwapOn": False,
        "oomScoreAdj": 0,
        # A nearly full disk must neither evict pods nor delete images, which cannot be pulled.
        "evictionHard": {"memory.available": "100Mi"},
        "imageGCHighThresholdPercent": 100,
        # Changes to Secrets and ConfigMaps reach the pods at this interval.
        "syncFrequency": "10s",
    }


def proxy_config(kubeconfig):
    return {
        "apiVersion": "kubeproxy.config.k8s.io/v1alpha1",
        "kind": "KubeProxyConfiguration",
        "clientConnection": {"kubeconfig": str(kubeconfig)},
        "hostnameOverride": NODE,
        "clusterCIDR": POD_NETWORK,
        "mode": "iptables",
        "oomScoreAdj": 0,
        # The size of the connection tracking table is shared with the whole machine.
        "conntrack": {"maxPerCore": 0},
    }


def coredns_config(kubeconfig):
    """Records expire after one second. Names outside the cluster do not exist."""
    return f"""\
cluster.local in-addr.arpa {{
    bind {NODE_IP} {NAME_SERVER}
    errors
    kubernetes {{
        kubeconfig {kubeconfig} test
        ttl 1
    }}
}}
. {{
    bind {NODE_IP} {NAME_SERVER}
    template ANY ANY {{
        rcode NXDOMAIN
    }}
}}
"""


def write_pause_image(archive):
    """Writes the image that holds a pod's namespaces. Debian's catatonit is statically linked."""
    layer = tar({"pause": Path(shutil.which("catatonit")).read_bytes()})
    config = {
        "architecture": {"x86_64": "amd64", "aarch64": "arm64"}[platform.machine()],
        "os": "linux",
        "config": {"Entrypoint": ["/pause", "-P"], "User": "65535:65535"},
        "rootfs": {"type": "layers", "diff_ids": [f"sha256:{hashlib.sha256(layer).hexdigest()}"]},
    }
    manifest = [{"Config": "config.json", "RepoTags": [PAUSE_IMAGE], "Layers": ["layer.tar"]}]
    files = {"config.json": config, "manifest.json": manifest}
    encoded = {name: json.dumps(it).encode() for name, it in files.items()}
    archive.write_bytes(tar({"layer.tar": layer, **encoded}))


def tar(files):
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w") as archive:
        for name, content in files.items():
            entry = tarfile.TarInfo(name)
            entry.size, entry.mode = len(content), 0o755
            archive.addfile(entry, io.BytesIO(content))
    return buffer.getvalue()
