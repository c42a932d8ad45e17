"""Migrates an etcd as installers set it up: with variables, two listeners, a revocation list and passwords."""

from pathlib import Path

import certificates
import etcd
import manual
from deployment import Deployment
from machines import ADDRESSES
from processes import TOOLS, assert_fails, attempt, eventually, run

LOCAL_URL = "http://127.0.0.1:2379"
AS_APP = "--user=app:app-secret"


def configure_etcd(machine, flags):
    """Replaces the command line of etcd with variables."""
    if not Path("revoked.crl").exists():
        certificates.issue("revoked", "/O=programs")
        certificates.revoke("revoked", "revoked.crl")
    settings = dict(it.removeprefix("--").partition("=")[::2] for it in flags)
    settings["listen-client-urls"] += f",{LOCAL_URL}"
    settings["client-crl-file"] = "/etc/etcd/revoked.crl"
    lines = [
        f'ETCD_{name.upper().replace("-", "_")}="{value or "true"}"\n'
        for name, value in settings.items()
    ]
    machine.write("etc/default/etcd", "".join(lines))
    for name, source in [("revoked.crl", "revoked.crl"), ("etcdctl", TOOLS / "etcd/etcdctl")]:
        machine.path("etc/etcd").mkdir(exist_ok=True)
        run("cp", source, machine.path(f"etc/etcd/{name}"))


def variables():
    deployment = Deployment(configure_etcd=configure_etcd)
    shell = deployment.shell
    etcd.enable_access_control(ADDRESSES, {"app": ("app-secret", "load/")})
    shell.use_access_control()
    # etcd's JSON gateway refuses certificates with a common name.
    certificates.issue("nameless", "/O=programs")
    check_access(deployment)

    assert_refused(shell, "", "whether it has a certificate revocation list", "--allow-unknown")
    shell.run(manual.line("pidof"))
    shell.run(f"scp root@{ADDRESSES[0]}:/etc/etcd/revoked.crl etcd.crl")
    options = " --etcd-config etcd.process --etcd-crl etcd.crl"
    assert_refused(shell, options, "revoked certificates would work again", f"add {LOCAL_URL} to")
    for machine in deployment.machines:
        settings = manual.block("TLS_CRL", language="ini").replace(ADDRESSES[0], machine.address)
        machine.write("etc/systemd/system/raftkv.service.d/more.conf", f"[Service]\n{settings}\n")
        machine.run("""
            install -m 0640 -g raftkv /etc/etcd/revoked.crl /etc/raftkv/etcd
            systemctl daemon-reload
            systemctl restart raftkv""")
    eventually("raftkv", lambda: shell.run("raftkv-cli health --strict"))
    deployment.migrate_under_puts(options, certificate="nameless", login=("app", "app-secret"))
    check_access(deployment)
    deployment.check_pause()


def assert_refused(shell, options, *words):
    done = shell.attempt(manual.line("--dry-run") + options)
    errors = "\n".join(it for it in done.stdout.splitlines() if it.startswith("error"))
    assert done.returncode == 8 and all(it in errors for it in words), done


def check_access(deployment):
    """These checks hold for etcd before the migration, and for raftkv afterwards."""
    put = [AS_APP, "--dial-timeout=2s", "--command-timeout=2s", "put", "load/key", "v"]
    for machine in deployment.machines:
        run(*etcd.etcdctl([machine.address], "nameless"), *put)
        machine.run(f"/etc/etcd/etcdctl --endpoints={LOCAL_URL} {' '.join(put)}")
        assert attempt(*etcd.etcdctl([machine.address], "revoked"), *put).returncode != 0
    program = TOOLS / "etcd/etcdctl"
    for client in [[f"http://{ADDRESSES[0]}:2379"], [etcd.endpoints(ADDRESSES), "--cacert=ca.crt"]]:
        assert attempt(program, "--endpoints", *client, *put).returncode != 0, client
    mistyped = attempt(*deployment.etcdctl, "--user=app:app-secert", "get", "load/key")
    assert_fails(mistyped, "authentication failed")
