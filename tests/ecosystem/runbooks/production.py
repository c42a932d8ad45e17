"""A new cluster goes through the production checklist, and then through everyday tasks."""

import json
import re
import shutil
from pathlib import Path

from pages import Page, code
from processes import TOOLS, Process, eventually, run

from .cluster import DATA, Cluster, as_client, configure, status_page
from .common import (
    BACKUP,
    DEPLOY,
    MONITORING,
    SECURITY,
    SETTINGS,
    SIZING,
    STORAGE,
    ca_key,
    deploy,
    enable_access_control,
    protect_ca_key,
    restart_nodes,
)

QUOTA_MIB = 16


def production():
    with Cluster(3) as cluster:
        deploy(cluster)
        assert cluster.run(DEPLOY.block("doctor")).count(" leader ") == 1
        assert cluster.run("raftkv-cli export") == "", "the check has written a key"
        follow_checklist(cluster)
        look_at_cluster(cluster)
        log_in_and_lose_access(cluster)
        regain_root_access(cluster)
        recover_from_full_store(cluster)
        change_settings(cluster)
        measure_and_compact(cluster)


def follow_checklist(cluster):
    """Follows the links of the checklist in the order of the page."""
    procedures = {
        "security.md#give-a-program-access": enable_access_control,
        "storage.md": limit_resources,
        "backup-and-restore.md#schedule-backups": schedule_backups,
        "monitoring.md#set-up-metrics-and-alerts": set_up_prometheus,
        "certificates.md#protect-the-ca-key": protect_ca_key,
    }
    for step in DEPLOY.steps("Give each program", len(procedures)):
        procedures.pop(re.search(r"\]\((.*?)\)", step)[1])(cluster)


def limit_resources(cluster):
    cluster.run(STORAGE.block("compact_age"))
    cluster.run(STORAGE.block("compact_early"))
    cluster.run(STORAGE.block("quota_mib").replace("4GiB", str(QUOTA_MIB)))
    for machine in cluster.machines:
        configure(machine, SIZING.block("memory_mib", "toml"))
    restart_nodes(cluster, cluster.machines)
    for machine in cluster.machines:
        assert status_page(machine)["quota_bytes"] == QUOTA_MIB << 20
        metrics = machine.run("curl -fsS localhost:7422/metrics")
        assert f"\nraftkv_memory_bytes {1024 << 20}" in metrics


def schedule_backups(cluster):
    assert "no backup is on record" in cluster.expect(0, "raftkv-cli status")
    cluster.run(BACKUP.block("raftkv-backup.timer"))
    cluster.machines[0].run("""
        raftkv-cli snapshot verify /mnt/backups/*.snapshot
        systemctl is-active raftkv-backup.timer
        systemctl is-enabled raftkv-backup.timer""")
    eventually("the record", lambda: "no backup" not in cluster.expect(0, "raftkv-cli status"))


def set_up_prometheus(cluster):
    certificate, _, rules, dashboard = MONITORING.steps("rule_files", 4)
    cluster.run(code(certificate, "user certificate"))
    shutil.copy(f"dist{code(rules, '.yml')}", "prometheus")
    scraping = Page("docs/metrics.md").block("scrape_configs", "yaml")
    Path("prometheus/prometheus.yml").write_text(f"global: {{scrape_interval: 2s}}\n{scraping}")
    server = Process(
        "prometheus",
        TOOLS / "prometheus/usr/bin/prometheus",
        *["--config.file=prometheus/prometheus.yml", "--web.listen-address=127.0.0.1:9090"],
    )

    def get(path):
        return run("curl", "-fsS", f"127.0.0.1:9090/api/v1/{path}")

    def levels():
        return json.loads(get("query?query=raftkv_health_level"))["data"]["result"]

    eventually("the metrics of all nodes", lambda: len(levels()) == 3)
    alerts = r"Raftkv[A-Z]\w+"
    assert set(re.findall(alerts, get("rules"))) == set(re.findall(alerts, MONITORING.text))
    server.crash()
    cluster.expect(7, as_client("prometheus", "get secret"))
    # Debian has no Grafana. raftkv/tests/deployment/monitoring.rs evaluates the queries of the panels.
    assert json.loads(Path(f"dist{code(dashboard, '.json')}").read_text())["panels"]


def look_at_cluster(cluster):
    node = cluster.machines[0]
    assert "3 of 3 voters work" in cluster.expect(0, MONITORING.block("raftkv-cli status"))
    # Your machine has three links, and each node has two.
    assert len(re.findall(r":742\d +ok ", cluster.run(MONITORING.block("doctor")))) == 9
    cluster.run(MONITORING.code("--bundle"))
    assert json.loads(Path("raftkv-report.json").read_text())
    table = MONITORING.text.split("fields of `/status`")[1].split("##")[0]
    fields = re.findall(r"(?m)^\| `(\w+)`", table)
    assert fields and set(fields) <= set(json.loads(node.run(MONITORING.block("7422/status"))))
    assert cluster.run(MONITORING.block("/readyz")).strip() == "ok"
    assert "serving" in node.run(MONITORING.block("journalctl"))


def log_in_and_lose_access(cluster):
    # Ann's machine has a home directory of its own, and none of the administrator's variables.
    as_ann = 'env -i PATH="$PATH" HOME="$PWD/ann"'
    commands = SECURITY.block("--login").replace("\n$login", f"\n{as_ann} $login")
    cluster.run(commands)
    assert cluster.run(f"{as_ann} raftkv-cli get web/title").strip() == "Home"
    cluster.run("raftkv-cli user delete ann && raftkv-cli user add ann --role web")
    cluster.wait_for(7, f"{as_ann} raftkv-cli get web/title")

    def is_recorded():
        logs = [it.path(f"{DATA}/access.log").read_text() for it in cluster.machines]
        return any('"user":"admin","action":"delete_user","outcome":"ok"' in it for it in logs)

    eventually("the deletion in the access log", is_recorded)


def regain_root_access(cluster):
    Path("out/admin/client.key").unlink()
    with ca_key(cluster):
        cluster.run(SECURITY.block("user certificate admin"))
    assert "frontend" in cluster.run("raftkv-cli user list")


def measure_and_compact(cluster):
    # The runs are shorter than those of the page.
    printed = cluster.run(
        SIZING.block("bench put").replace("--clients 64", "--clients 64 --seconds 1 --keys 1200")
    )
    assert len(re.findall(r"errors +0 ", printed)) == 2, printed
    cluster.run(STORAGE.block("compact 1200"))
    cluster.run("raftkv-cli get secret --rev 1200")
    refused = cluster.shell.attempt("raftkv-cli get secret --rev 1199")
    assert refused.returncode != 0 and "compacted" in refused.stderr, refused


def recover_from_full_store(cluster):
    put = "head -c 4M /dev/urandom | raftkv-cli put old/$RANDOM"
    assert "full" in cluster.expect(5, f"for _ in $(seq 100); do {put}; done")
    cluster.wait_for(5, "raftkv-cli health")
    delete, _, _ = STORAGE.steps("Delete the keys", 3)
    cluster.run(code(delete, "del"))
    cluster.run(STORAGE.block("jq"))
    cluster.wait_for(0, "raftkv-cli put new value")


def change_settings(cluster):
    assert "500000" in cluster.run(SETTINGS.block("settings list"))
    cluster.run(SETTINGS.block("election_timeout_ms"))
    assert "PRIORITY" in cluster.run(SETTINGS.block("--priority"))
    assert "debug" in cluster.run(MONITORING.block("log-level"))
    cluster.run("raftkv-cli log-level --reset")
    # A faster machine writes more during the benchmark, and no machine may reach this quota.
    cluster.run(STORAGE.block("quota_mib"))

    ignore, repair, _ = SETTINGS.steps("ignore_cluster_timeouts", 3)
    line = code(ignore, "ignore_cluster_timeouts =")
    for machine in cluster.machines:
        configure(machine, f"[elections]\n{line}")
    restart_nodes(cluster, cluster.machines)
    assert "ignores the timeouts" in cluster.expect(0, "raftkv-cli status")
    cluster.run(code(repair, "settings set"))
    for machine in cluster.machines:
        machine.run(f"sed -i '/{line}/d' /etc/raftkv/raftkv.toml")
    restart_nodes(cluster, cluster.machines)
    assert "ignores the timeouts" not in cluster.expect(0, "raftkv-cli status")
