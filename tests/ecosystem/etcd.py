"""How the members of etcd are configured, and how `etcdctl` reaches them."""

import os
from pathlib import Path

from machines import ADDRESSES
from manual import ROOT_PASSWORD
from processes import TOOLS, run

PROGRAM = Path(os.environ.get("ETCD", TOOLS / "etcd/etcd")).resolve()


def client_flags(address, host, files, port=2379):
    """Returns the flags for mutual TLS with the certificates in the directory `files`."""
    return [
        f"--listen-client-urls=https://{address}:{port}",
        f"--advertise-client-urls=https://{host}:{port}",
        f"--cert-file={files}/server.crt",
        f"--key-file={files}/server.key",
        f"--trusted-ca-file={files}/ca.crt",
        "--client-cert-auth",
    ]


def peer_flags(address):
    """The members are named n1 to n3, like their machines."""
    members = [f"n{number}=http://{it}:2380" for number, it in enumerate(ADDRESSES, start=1)]
    return [
        f"--listen-peer-urls=http://{address}:2380",
        f"--initial-advertise-peer-urls=http://{address}:2380",
        f"--initial-cluster={','.join(members)}",
    ]


def endpoints(hosts, port=2379):
    return ",".join(f"https://{host}:{port}" for host in hosts)


def etcdctl(hosts, certificate="client", port=2379):
    files = ["--cacert=ca.crt", f"--cert={certificate}.crt", f"--key={certificate}.key"]
    return [TOOLS / "etcd/etcdctl", f"--endpoints={endpoints(hosts, port)}", *files]


def enable_access_control(hosts, users):
    """`users` maps each name to its password or `None`, and to the prefix that it may use."""
    command = etcdctl(hosts)
    run(*command, "user", "add", f"root:{ROOT_PASSWORD}")
    run(*command, "role", "add", "root")
    run(*command, "user", "grant-role", "root", "root")
    for name, (password, prefix) in users.items():
        run(
            *command,
            "user",
            "add",
            *([f"{name}:{password}"] if password else [name, "--no-password"]),
        )
        run(*command, "role", "add", name)
        run(*command, "role", "grant-permission", name, "--prefix", "readwrite", prefix)
        run(*command, "user", "grant-role", name, name)
    run(*command, "auth", "enable")
