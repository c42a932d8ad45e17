"""Runs the image and deploy/compose.yaml with podman, with the commands of the manual."""

import subprocess

from load import Load
from manual import PAGE, ROOT
from sandbox import eventually, run, sandbox

ARCHIVE = ROOT / "dist/raftkv-image.tar"
IMAGE = "localhost/raftkv:latest"
IMAGE_BYTES_MAX = 60_000_000


def connect(container, folder):
    """Copies the administrator's files out of a container, and returns a function that runs the CLI."""
    eventually(f"{container} to be healthy", lambda: is_healthy(container))
    run("podman", "cp", f"{container}:/data/admin", folder)
    script = '. admin/env && exec raftkv-cli "$@"'
    return lambda *arguments: run("bash", "-c", script, "-", *arguments, cwd=folder)


def is_healthy(container):
    return run("podman", "healthcheck", "run", container) is not None


def run_block(text, container, folder):
    """Runs a block of the manual, whose first command starts the container. Returns the last output."""
    first, *others = PAGE.block(text).splitlines()
    run("bash", "-ec", first, cwd=ROOT)
    eventually(f"{container} to be healthy", lambda: is_healthy(container))
    return [eventually(line, lambda line=line: run("bash", "-ec", line, cwd=folder) or "\n") for line in others][-1]


def single_node(folder):
    def start(*options, volume="raftkv"):
        # Only TCP is published, and the host name differs from run to run.
        published = ["--publish", "127.0.0.1:7420:7420", "--volume", f"{volume}:/data"]
        run("podman", "run", "--detach", "--name", "raftkv", "--read-only", *published, *options, IMAGE)

    with sandbox(folder / "sandbox"):
        run("podman", "load", "--input", ARCHIVE)
        size = int(run("podman", "image", "inspect", "--format", "{{.Size}}", IMAGE))
        assert size <= IMAGE_BYTES_MAX, f"the image has {size} bytes"
        assert run_block("podman run", "raftkv", folder).strip() == "hello"
        cli = connect("raftkv", folder)
        log = subprocess.run(["podman", "logs", "raftkv"], capture_output=True, text=True, check=True).stderr
        assert "podman cp CONTAINER:/data/admin" in log, log
        assert run("podman", "top", "raftkv", "user").split()[1] in ("raftkv", "65532")
        assert run("podman", "exec", "raftkv", "raftkv-cli", "get", "greeting").strip() == "hello"

        run("podman", "stop", "raftkv")
        assert run("podman", "wait", "raftkv").strip() == "0"
        run("podman", "rm", "raftkv")
        start("--memory", "256m", "--env", "RAFTKV_LOGGING_FORMAT=json")
        eventually("the new container", lambda: is_healthy("raftkv"))
        assert cli("get", "greeting").strip() == "hello"
        cli("health", "--strict")
        host_name = run("podman", "inspect", "--format", "{{.Config.Hostname}}", "raftkv").strip()
        assert host_name.isdigit() or f"{host_name}:7420" in cli("member", "list")

        misspelled = ["podman", "run", "--rm", "--env", "RAFTKV_LOGING_LEVEL=debug", IMAGE]
        refused = subprocess.run(misspelled, capture_output=True, text=True, check=False)
        assert refused.returncode == 2 and "RAFTKV_LOGGING_LEVEL" in refused.stderr, refused
        assert "is created" not in refused.stderr, refused

        run("podman", "rm", "--force", "raftkv")
        start("--memory", "100m", "--env", "RAFTKV_LOG_LEVEL=debug")
        eventually("the small container", lambda: is_healthy("raftkv"))
        log = subprocess.run(["podman", "logs", "raftkv"], capture_output=True, text=True, check=True).stderr
        assert "is 100 MiB" in log and "did you mean RAFTKV_LOGGING_LEVEL" in log, log

        run("podman", "rm", "--force", "raftkv")
        start("--hostname", "123456789012", "--user", "1000650000", volume="other")
        cli = connect("raftkv", folder)
        address = run("podman", "inspect", "--format", "{{.NetworkSettings.IPAddress}}", "raftkv").strip()
        assert f"{address}:7420" in cli("member", "list")


def three_nodes(folder):
    with sandbox(folder / "sandbox"):
        run("podman", "load", "--input", ARCHIVE)
        run_block("podman-compose", "raftkv-n1", folder)
        cli = connect("raftkv-n1", folder)
        eventually("three voters", lambda: cli("health", "--strict"))
        with Load(cli):
            for name in ["raftkv-n1", "raftkv-n2", "raftkv-n3"]:
                run("podman", "stop", name)
                cli("put", name, "stopped", "--timeout", "30s")
                run("podman", "start", name)
                eventually("three voters", lambda: cli("health", "--strict"))
