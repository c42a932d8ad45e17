"""Scenarios for the rest of the manual: access control, a failed cut-over, and the ways back."""

import json
import signal

import certificates
import etcd
import manual
from deployment import Deployment, is_etcd_off
from machines import HOST_NAMES
from processes import DEADLINE_SECONDS, Process, assert_fails, attempt, eventually, run

AS_ROOT = f"--user=root:{manual.ROOT_PASSWORD}"


def access():
    """etcd has host names, users with passwords, and a user with only a certificate."""
    deployment = Deployment(HOST_NAMES)
    users = {"app": ("app-secret", "load/"), "program": (None, "program/")}
    etcd.enable_access_control(HOST_NAMES, users)
    deployment.shell.use_access_control()
    certificates.issue("admin", "/CN=admin")
    # etcd's JSON gateway refuses certificates with a common name.
    certificates.issue("nameless", "/O=programs")
    run(*deployment.etcdctl, "put", "program/key", "before")
    check_access(deployment)

    options = " --certificate-users program"
    set_passwords(deployment.shell, options)
    deployment.migrate_under_puts(options, certificate="nameless", login=("app", "app-secret"))
    check_access(deployment)
    assert deployment.shell.run("etcdctl get program/key").split() == ["program/key", "before"]
    export_to_new_etcd(deployment)
    deployment.check_pause()


def check_access(deployment):
    """These checks hold for etcd before the migration, and for raftkv afterwards."""
    etcdctl, as_admin = deployment.etcdctl, etcd.etcdctl(HOST_NAMES, "admin")
    members = json.loads(run(*etcdctl, AS_ROOT, "member", "list", "-w", "json"))["members"]
    urls = sorted(url for member in members for url in member["clientURLs"])
    assert ",".join(urls) == etcd.endpoints(HOST_NAMES), urls
    run(*etcdctl, AS_ROOT, "endpoint", "health", "--cluster")
    assert run(*etcdctl, "get", "program/key").split() == ["program/key", "before"]
    run(*etcdctl, "--user=app:app-secret", "put", "load/key", "v")
    assert_fails(
        attempt(*etcdctl, "--user=app:app-secert", "get", "load/key"), "authentication failed"
    )
    assert_fails(
        attempt(*etcdctl, "--user=app:app-secret", "get", "program/key"), "permission denied"
    )
    assert_fails(attempt(*etcdctl, "get", "load/key"), "permission denied")
    for request in [["get", "program/key"], ["put", "program/key", "v"], ["user", "list"]]:
        assert_fails(attempt(*as_admin, *request), "permission denied", "user name")


def set_passwords(shell, options):
    """Runs step 3 of the manual on a machine that cannot store etcd's snapshot."""
    without_snapshot = "env TMPDIR=/missing"
    cut_over = f"{without_snapshot} {manual.block('--cut-over')}"
    words = shell.words(f"exec {without_snapshot} {manual.block('--follow')}")
    follower = Process("follow", *words, input=f"{manual.ROOT_PASSWORD}\n")
    eventually("the users", lambda: "app" in shell.run("raftkv-cli user list").split())
    command = manual.block("user password")
    shell.run(command.replace("app", "root"))
    assert_fails(shell.attempt(command, input="app-secert"), "etcd")
    follower.assert_running()
    follower.send_signal(signal.SIGINT)
    follower.wait(DEADLINE_SECONDS)
    assert_fails(shell.attempt(cut_over + options), "password")
    shell.run(command, input="app-secret")
    assert_fails(shell.attempt(cut_over), "password")


def export_to_new_etcd(deployment):
    machine, host = deployment.machines[0], deployment.hosts[0]
    flags = " ".join(etcd.client_flags(machine.address, host, "/etc/etcd", port=2479))
    machine.run(f"systemd-run --service-type=notify etcd --data-dir=/var/lib/etcd/new {flags}")
    assert_fails(deployment.shell.attempt(manual.block("--to-etcd")), "access control")
    new_etcdctl = etcd.etcdctl([host], port=2479)
    for command in [f"user add root:{manual.ROOT_PASSWORD}", "user grant-role root root", "auth enable"]:
        run(*new_etcdctl, *command.split())
    deployment.shell.run(manual.block("--to-etcd") + deployment.shell.login)
    everything = ["get", "--prefix", ""]
    exported = run(*new_etcdctl, AS_ROOT, *everything)
    assert exported == run(*deployment.etcdctl, AS_ROOT, *everything)


def recovery():
    """A killed cut-over is aborted, the next one survives a reboot, and etcd is put back."""
    deployment = Deployment()
    shell, etcdctl = deployment.shell, deployment.etcdctl
    run(*etcdctl, "put", "key", "first")
    shell.attempt(f"{manual.cut_over_without_stop_command()} --stop-etcd 'kill -KILL $PPID'")
    assert_fails(attempt(*etcdctl, "put", "key", "fenced"), "corrupt cluster")
    shell.run(manual.remedy("etcd is running, and you want to keep it"))
    run(*etcdctl, "put", "key", "second")

    deployment.cut_over()
    assert shell.run("etcdctl get key").split() == ["key", "second"]
    again = shell.attempt(manual.block("--cut-over"))
    assert "finished" in again.stdout + again.stderr, again
    deployment.machines[0].reboot()
    assert is_etcd_off(deployment.machines[0])
    at_rebooted = etcd.etcdctl(deployment.hosts[:1])
    eventually("raftkv at etcd's address", lambda: "second" in run(*at_rebooted, "get", "key"))

    for machine in deployment.machines:
        machine.run("systemctl disable --now raftkv; systemctl enable --now --no-block etcd")
    eventually("the fenced etcd", lambda: "second" in run(*at_rebooted, "get", "key"))
    assert_fails(attempt(*etcdctl, "put", "key", "fenced"), "corrupt cluster")
    shell.run(manual.block("alarm disarm"))
    run(*etcdctl, "put", "key", "third")
