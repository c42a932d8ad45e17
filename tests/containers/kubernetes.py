"""A single-node Kubernetes cluster with a real kubelet, inside a sandbox (see sandbox.py).

All components are child processes of the test, and share one administrator's certificate. Pods
are subject to RBAC and Pod Security admission. NetworkPolicies are accepted but not enforced, and
images cannot be pulled. `scripts/setup containers` installs the programs.

As a program, this module runs a cluster until it receives SIGTERM or SIGINT. For manual work, enter
its namespaces with `nsenter --all --target PID`, and source `FOLDER/environment`.

usage: unshare --net --mount --pid --fork --mount-proc python3 kubernetes.py FOLDER
"""

import http.client
import json
import os
import shlex
import socket
import ssl
import subprocess
import sys
from contextlib import ExitStack, closing, suppress
from pathlib import Path

import node
from node import NODE, NODE_IP
from sandbox import eventually, exit_on_sigterm, run, sandbox
from volumes import Provisioner

CACHE = Path(os.environ.get("XDG_CACHE_HOME", Path.home() / ".cache"))
TOOLS = CACHE / "raftkv/tools"
API_PORT = 6443
# The default ports of etcd stay free for the tests.
ETCD_URL, ETCD_PEER_URL = "http://127.0.0.1:12379", "http://127.0.0.1:12380"


class Kubernetes:
    """Runs the cluster inside a `with` block. The directory must be new or empty.

    Each component logs to `folder/NAME.log`, and the volumes are in `folder/volumes`.
    """

    def __init__(self, folder):
        self.folder, self.processes = Path(folder).resolve(), {}
        self.ca, self.certificate, self.key, self.kubeconfig = (
            self.folder / name for name in ["ca.crt", "admin.crt", "admin.key", "kubeconfig"]
        )
        programs = [TOOLS / name / "bin" for name in ["helm", "kubectl", "kubernetes", "coredns"]]
        inherited = {k: v for k, v in os.environ.items() if not k.lower().endswith("_proxy")}
        self.variables = {
            "PATH": os.pathsep.join(map(str, [*programs, os.environ["PATH"]])),
            "KUBECONFIG": str(self.kubeconfig),
            "KUBECACHEDIR": str(self.folder / "kubectl"),
            **{f"HELM_{it}_HOME": str(self.folder / "helm") for it in ["CACHE", "CONFIG", "DATA"]},
        }
        self.environment = inherited | self.variables

    def __enter__(self):
        with ExitStack() as self.stack:
            self.stack.enter_context(sandbox(self.folder))
            self.create_network()
            self.create_credentials()
            self.start_api_server()
            self.start_controllers()
            self.start_node()
            self.wait_until_ready()
            self.stack = self.stack.pop_all()
        return self

    def __exit__(self, *_):
        self.stack.close()

    def kubectl(self, *arguments, check=True, input=None):
        """Returns the standard output. With `check`, a failure raises OSError."""
        return self.execute("kubectl", arguments, check, input).stdout

    def helm(self, *arguments, check=True, version=4):
        """Returns the completed process. With `check`, a failure raises OSError."""
        return self.execute(TOOLS / "helm-3/bin/helm" if version == 3 else "helm", arguments, check)

    def load_image(self, archive):
        """Imports an archive from `podman save`, under the name with which it was saved."""
        run("ctr", "--namespace=k8s.io", "images", "import", archive)

    def api(self, method, path, body=None):
        """Sends a request to the API server, and returns the decoded response."""
        connection = http.client.HTTPSConnection(NODE_IP, API_PORT, timeout=30, context=self.tls)
        with closing(connection):
            data = None if body is None else json.dumps(body)
            connection.request(method, path, data, {"Content-Type": "application/json"})
            response = connection.getresponse()
            text = response.read().decode()
        if response.status >= 300:
            raise OSError(f"{method} {path} failed with status {response.status}: {text}")
        return json.loads(text) if text.startswith("{") else text

    def execute(self, program, arguments, check, input=None):
        words = [str(word) for word in [program, *arguments]]
        done = subprocess.run(
            words,
            input=input or "",
            env=self.environment,
            capture_output=True,
            text=True,
            check=False,
        )
        if check and done.returncode != 0:
            output = done.stdout + done.stderr
            raise OSError(f"{shlex.join(words)} exited with code {done.returncode}:\n{output}")
        return done

    def create_network(self):
        run("ip", "link", "add", node.BRIDGE, "address", "02:00:00:00:00:01", "type", "bridge")
        run("ip", "address", "add", f"{NODE_IP}/16", "dev", node.BRIDGE)
        run("ip", "link", "set", node.BRIDGE, "up")
        # The kernel needs a route to a ClusterIP before kube-proxy's rules can translate the address.
        run("ip", "route", "add", node.SERVICE_NETWORK, "dev", node.BRIDGE)
        for name in ["ipv4/ip_forward", "bridge/bridge-nf-call-iptables"]:
            Path("/proc/sys/net", name).write_text("1")
        self.stack.callback(run, "ip", "link", "delete", node.BRIDGE)

    def create_credentials(self):
        ca_key = self.folder / "ca.key"
        request = ["openssl", "req", "-x509", "-noenc", "-days=30", "-newkey=ec"]
        request += ["-pkeyopt=ec_paramgen_curve:P-256"]
        usage = "-addext=keyUsage=keyCertSign"
        run(*request, "-subj=/CN=ca", usage, "-keyout", ca_key, "-out", self.ca)
        names = f"IP:{NODE_IP},IP:{node.API_SERVICE_IP},DNS:kubernetes.default.svc"
        run(
            *request,
            "-subj=/O=system:masters/CN=admin",
            "-addext=basicConstraints=CA:FALSE",
            f"-addext=subjectAltName={names},DNS:kubernetes.default.svc.cluster.local",
            *["-CA", self.ca, "-CAkey", ca_key, "-keyout", self.key, "-out", self.certificate],
        )
        self.tls = ssl.create_default_context(cafile=self.ca)
        self.tls.load_cert_chain(self.certificate, self.key)
        cluster = {"server": f"https://{NODE_IP}:{API_PORT}", "certificate-authority": str(self.ca)}
        user = {"client-certificate": str(self.certificate), "client-key": str(self.key)}
        kubeconfig = {
            "clusters": [{"name": "test", "cluster": cluster}],
            "users": [{"name": "test", "user": user}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
            "current-context": "test",
        }
        self.write(self.kubeconfig.name, kubeconfig).chmod(0o600)

    def start_api_server(self):
        self.start(
            TOOLS / "etcd/etcd",
            f"--data-dir={self.folder / 'etcd'}",
            f"--listen-client-urls={ETCD_URL}",
            f"--advertise-client-urls={ETCD_URL}",
            f"--listen-peer-urls={ETCD_PEER_URL}",
            "--unsafe-no-fsync",
        )
        self.start(
            "kube-apiserver",
            f"--etcd-servers={ETCD_URL}",
            f"--advertise-address={NODE_IP}",
            f"--secure-port={API_PORT}",
            "--authorization-mode=RBAC",
            f"--client-ca-file={self.ca}",
            f"--tls-cert-file={self.certificate}",
            f"--tls-private-key-file={self.key}",
            f"--kubelet-certificate-authority={self.ca}",
            f"--kubelet-client-certificate={self.certificate}",
            f"--kubelet-client-key={self.key}",
            "--kubelet-preferred-address-types=InternalIP",
            f"--service-account-key-file={self.certificate}",
            f"--service-account-signing-key-file={self.key}",
            "--service-account-issuer=https://kubernetes.default.svc.cluster.local",
            f"--service-cluster-ip-range={node.SERVICE_NETWORK}",
        )
        self.wait("the API server", lambda: self.api("GET", "/readyz"))

    def start_controllers(self):
        options = [f"--kubeconfig={self.kubeconfig}", "--leader-elect=false", "--secure-port=0"]
        self.start("kube-scheduler", *options)
        self.start(
            "kube-controller-manager",
            *options,
            f"--root-ca-file={self.ca}",
            "--flex-volume-plugin-dir=/var/lib/kubelet/volume-plugins",
            # A claim whose volume appears between two events waits for the next periodic pass.
            "--pvclaimbinder-sync-period=2s",
        )
        log = self.folder / "provisioner.log"
        provisioner = Provisioner(self.folder / "volumes", self.api, NODE, log)
        provisioner.start()
        self.stack.callback(provisioner.stop)

    def start_node(self):
        cni = self.write("cni/pods.conflist", node.CNI_CONFIG).parent
        config = self.write("containerd.toml", node.containerd_config(cni))
        self.start("containerd", f"--config={config}")
        self.wait("containerd", Path(node.CONTAINERD_SOCKET).exists)
        node.write_pause_image(self.folder / "pause.tar")
        self.load_image(self.folder / "pause.tar")
        config = node.kubelet_config(self.ca, self.certificate, self.key)
        self.start(
            "kubelet",
            f"--config={self.write('kubelet.json', config)}",
            f"--kubeconfig={self.kubeconfig}",
            f"--hostname-override={NODE}",
            f"--node-ip={NODE_IP}",
        )
        self.wait(
            "the node", lambda: self.api("GET", f"/api/v1/nodes/{NODE}")["status"]["addresses"]
        )
        config = self.write("kube-proxy.json", node.proxy_config(self.kubeconfig))
        self.start("kube-proxy", f"--config={config}")
        self.start("coredns", "-conf", self.write("Corefile", node.coredns_config(self.kubeconfig)))

    def wait_until_ready(self):
        def is_schedulable():
            return not self.api("GET", f"/api/v1/nodes/{NODE}")["spec"].get("taints")

        def reach_api_service():
            socket.create_connection(("kubernetes.default.svc.cluster.local", 443), 1).close()
            return True

        account = "/api/v1/namespaces/default/serviceaccounts/default"
        self.wait("the default service account", lambda: self.api("GET", account))
        self.wait("the node to accept pods", is_schedulable)
        self.wait("DNS and Services", reach_api_service)

    def start(self, program, *arguments):
        name = Path(program).name
        with (self.folder / f"{name}.log").open("w") as log:
            process = subprocess.Popen(
                [program, *arguments],
                env=self.environment,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
            )
        self.processes[name] = process
        self.stack.callback(process.wait)
        self.stack.callback(process.kill)

    def wait(self, what, condition):
        def check():
            for name, process in self.processes.items():
                log = self.folder / f"{name}.log"
                assert process.poll() is None, (
                    f"{name} exited with code {process.poll()}; see {log}"
                )
            return condition()

        eventually(what, check)

    def write(self, name, content):
        path = self.folder / name
        path.parent.mkdir(exist_ok=True)
        path.write_text(content if isinstance(content, str) else json.dumps(content, indent=2))
        return path


def hold(folder):
    exit_on_sigterm()
    with Kubernetes(folder) as cluster, suppress(KeyboardInterrupt):
        variables = [f"{name}={value}" for name, value in cluster.variables.items()]
        cluster.write("environment", "".join(f"export {shlex.quote(it)}\n" for it in variables))
        print("The cluster is ready.", flush=True)
        while True:
            # The first process of a PID namespace inherits all orphans.
            os.wait()


if __name__ == "__main__":
    if len(sys.argv) != 2:
        sys.exit(__doc__.splitlines()[-1])
    hold(sys.argv[1])
