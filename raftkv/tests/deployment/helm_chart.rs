//! Checks the Helm chart without a cluster. `make test-containers` installs it on Kubernetes.

use crate::common::{stderr, tool};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

const BACKUP: &str = "backup.enabled=true,backup.s3=s3://bucket";

fn deploy() -> PathBuf {
    PathBuf::from(std::env::var_os("CARGO_MANIFEST_DIR").unwrap()).join("../deploy")
}

fn chart() -> PathBuf {
    deploy().join("helm/raftkv")
}

fn files(folder: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
    paths.flat_map(|path| if path.is_dir() && !path.is_symlink() { files(&path) } else { vec![path] }).collect()
}

/// Renders a chart as Argo CD does, with Helm 3 and with Helm 4.
fn render(chart: &Path, values: &str) -> [Output; 2] {
    ["helm-3", "helm"].map(|version| {
        let mut helm = Command::new(tool(version, "bin/helm"));
        helm.args(["template", "kv", "--kube-version=1.34.0", "--set", values]).arg(chart).output().unwrap()
    })
}

#[track_caller]
fn assert_counts(chart: &Path, values: &str, expected: &[(&str, usize)]) {
    for output in render(chart, values) {
        assert!(output.status.success(), "{}", stderr(&output));
        let text = String::from_utf8(output.stdout).unwrap();
        for (words, count) in expected {
            assert_eq!(text.matches(words).count(), *count, "{words} with {values}");
        }
    }
}

#[test]
fn the_chart_has_no_symbolic_links_because_flux_omits_them() {
    let links: Vec<PathBuf> = files(&chart()).into_iter().filter(|path| path.is_symlink()).collect();
    assert!(links.is_empty(), "{links:?}");
}

#[test]
fn the_rules_and_the_dashboard_of_the_chart_equal_the_originals() {
    for original in ["prometheus/raftkv.rules.yml", "grafana/raftkv.json"] {
        let copy = chart().join("files").join(Path::new(original).file_name().unwrap());
        let is_equal = fs::read(deploy().join(original)).unwrap() == fs::read(copy).unwrap();
        assert!(is_equal, "run: cp deploy/{original} deploy/helm/raftkv/files/");
    }
}

/// For Argo CD, `lookup` finds nothing, and every sync is the first installation.
#[test]
fn no_decision_depends_on_what_only_helm_knows() {
    for path in files(&chart().join("templates")) {
        // This lookup works around a fault of Helm 3 itself.
        let text = fs::read_to_string(&path).unwrap().replace(r#"lookup "v1" "Service""#, "");
        for words in ["lookup ", ".IsInstall", ".IsUpgrade", ".Release.Revision"] {
            assert!(!text.contains(words), "{} uses {words}", path.display());
        }
    }
}

#[test]
#[ignore = "needs helm: make test-all"]
fn the_ids_of_all_five_pods_can_be_changed_or_omitted() {
    let changed = [("runAsUser: 1000650000\n", 5), ("runAsGroup: 0\n", 5), ("fsGroup: 0\n", 5), ("65532", 0)];
    assert_counts(&chart(), &format!("{BACKUP},runAs.user=1000650000,runAs.group=0"), &changed);
    let omitted = [("runAsNonRoot", 5), ("runAsUser", 0), ("runAsGroup", 0), ("fsGroup", 0), ("defaultMode: 292", 3)];
    assert_counts(&chart(), &format!("{BACKUP},runAs.omit=true"), &omitted);
}

#[test]
#[ignore = "needs helm: make test-all"]
fn values_reach_the_pods_that_they_are_meant_for() {
    for (values, words, count) in [
        ("serviceAccountName=nodes", r#"serviceAccountName: "nodes""#, 1),
        ("backup.serviceAccountName=uploader", r#"serviceAccountName: "uploader""#, 1),
        ("backup.instanceRole=true", "--instance-role", 1),
        ("backup.resources.limits.memory=3Gi", r#"resources: {"limits":{"memory":"3Gi"}}"#, 1),
        ("hookResources.limits.cpu=2", r#"resources: {"limits":{"cpu":2}}"#, 3),
        ("extraVolumes[0].name=x,extraVolumeMounts[0].name=x,extraVolumeMounts[0].mountPath=/x", r#""name":"x""#, 2),
        ("backup.extraVolumes[0].name=x", r#""name":"x""#, 1),
        ("certificates.source=cert-manager", "sync-options: Prune=false,Delete=false", 3),
        ("monitoring.alertRules=true", "alert: RaftkvNoLeader\n", 1),
        ("monitoring.grafanaDashboard=true", r#"raftkv.json: "{"#, 1),
    ] {
        assert_counts(&chart(), &format!("{BACKUP},{values}"), &[(words, count)]);
    }
}

#[test]
#[ignore = "needs helm: make test-all"]
fn a_continuous_backup_replaces_the_cron_job_and_takes_its_options() {
    let scheduled = [("kind: CronJob", 1), ("kind: Deployment", 0), ("--follow", 0), ("--keep=48\n", 1)];
    assert_counts(&chart(), BACKUP, &scheduled);
    let continuous = [("kind: CronJob", 0), ("kind: Deployment", 1), ("--follow", 1), ("--keep=7\n", 1)];
    assert_counts(&chart(), &format!("{BACKUP},backup.follow=true"), &continuous);
    for (values, words, count) in [
        ("backup.keep=3", "--keep=3\n", 1),
        ("backup.fullEvery=6h", "--full-every=6h", 1),
        ("backup.instanceRole=true", "--instance-role", 1),
        ("backup.environmentSecret=keys", r#"secretRef: { name: "keys" }"#, 1),
        ("backup.serviceAccountName=uploader", r#"serviceAccountName: "uploader""#, 1),
        ("backup.s3=,backup.claimName=kept", r#"claimName: "kept""#, 1),
        ("replicas=3", "restartPolicy: Always", 1),
        ("replicas=3", "app.kubernetes.io/component: backup", 2),
    ] {
        assert_counts(&chart(), &format!("{BACKUP},backup.follow=true,{values}"), &[(words, count)]);
    }
}

/// With `--reuse-values`, the values of an older release replace `values.yaml`.
#[test]
#[ignore = "needs helm: make test-all"]
fn a_release_without_the_newer_values_gets_their_defaults() {
    let newer = "runAs hookResources serviceAccountName extraVolumes extraVolumeMounts backup.serviceAccountName \
                 backup.instanceRole backup.resources backup.extraVolumes backup.extraVolumeMounts \
                 backup.follow backup.fullEvery";
    let without: String = newer.split_whitespace().flat_map(|name| [",", name, "=null"]).collect();
    for (older, default) in render(&chart(), &format!("{BACKUP}{without}")).iter().zip(render(&chart(), BACKUP)) {
        assert!(older.status.success() && older.stdout == default.stdout, "{}", stderr(older));
    }
}

#[test]
#[ignore = "needs helm: make test-all"]
fn values_that_cannot_take_effect_are_refused() {
    let mount = "extraVolumeMounts[0].name=x,extraVolumeMounts[0].mountPath";
    for (values, words) in [
        ("runAs.user=null", "set runAs.omit=true"),
        ("runAs.user=0", "user"),
        ("runAs.omit=true,runAs.group=7", "runAs.group has no effect"),
        ("extraVolumes[0].name=issuer", "the name issuer is already in use"),
        ("backup.extraVolumes[0].name=client", "backup.extraVolumes: the name client"),
        (&format!("{mount}=/x"), "there is no volume x"),
        (&format!("extraVolumes[0].name=x,{mount}=/data/node/"), "the chart uses /data"),
        ("backup.instanceRole=true", "applies only to S3"),
        ("backup.follow=true", "no effect without backup.enabled"),
        ("backup.fullEvery=6h", "applies only to backup.follow"),
        ("backup.fullEvery=daily", "fullEvery"),
    ] {
        for output in render(&chart(), values) {
            assert!(!output.status.success() && stderr(&output).contains(words), "{values}: {}", stderr(&output));
        }
    }
}

#[test]
#[ignore = "needs helm: make test-all"]
fn an_incomplete_chart_renders_no_empty_rules_or_dashboard() {
    let copy = tempfile::tempdir().unwrap();
    assert!(Command::new("cp").arg("-rT").args([&chart(), copy.path()]).status().unwrap().success());
    fs::remove_dir_all(copy.path().join("files")).unwrap();
    for values in ["monitoring.alertRules=true", "monitoring.grafanaDashboard=true"] {
        for output in render(copy.path(), values) {
            assert!(stderr(&output).contains("copy the whole chart"), "{values}: {}", stderr(&output));
        }
    }
}
