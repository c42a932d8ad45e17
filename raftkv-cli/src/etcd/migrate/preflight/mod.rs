//! Checks, without changing anything, whether this cluster can take the place of etcd.

mod access;
mod clients;
mod configuration;
mod data;
mod flags;
mod listeners;
mod urls;
mod versions;

pub(crate) use configuration::ConfigurationFile;

use super::destination::Notes;
use super::scope::Scope;
use super::users::Guards;
use super::{Goal, Plan, source};
use crate::connection::connect::all_members;
use crate::etcd::Etcd;
use crate::etcd::connection::is_denied;
use crate::failure::Failure;
use crate::output::printable;
use client::{Client, Error, Member, Range, Scan};
use configuration::Configuration;
use etcd_api::etcdserverpb::{AlarmRequest, AlarmResponse, AlarmType};
use protocol::migration::fence::is_fence;
use protocol::proto::control::{Attempt, NodeSettings, Phase, Source, Stage};
use serde::Serialize;

/// The report, and what the migration needs from it.
pub(crate) struct Preflight {
    pub(crate) findings: Vec<Finding>,
    /// Whether the migration into this cluster has already finished.
    pub(crate) has_finished: bool,
    pub(super) scope: Scope,
    pub(super) source: Source,
    pub(super) guards: Guards,
    /// The revision that etcd had at the start.
    pub(super) revision: u64,
    /// Whether a member runs a version before 3.6, in which the fence has side effects.
    has_fragile_fence: bool,
    /// Whether any listener of etcd uses TLS, and whether it then requires a client certificate.
    has_tls: bool,
    needs_certificate: bool,
    /// The members of this cluster that have not reported their settings.
    unchecked: Vec<String>,
}

/// One line of the report.
#[derive(Serialize)]
pub(crate) struct Finding {
    /// `ok`, `warning` or `error`. An error prevents the migration.
    pub(crate) level: &'static str,
    pub(crate) text: String,
}

/// A member of this cluster with its settings.
struct Node {
    member: Member,
    settings: NodeSettings,
}

impl Preflight {
    /// Runs all checks. The keys are read only if `reads_keys` is set or the migration is new.
    pub(crate) async fn run(client: &Client, etcd: &Etcd, plan: &Plan, reads_keys: bool) -> Result<Preflight, Failure> {
        let scope = Scope {
            range: plan.range.clone(),
            watches_all: true,
            history_max: plan.history_revisions.unwrap_or(u64::MAX),
            key_bytes_max: 0,
            value_bytes_max: 0,
            step_bytes_max: 0,
        };
        let mut report = Preflight {
            findings: Vec::new(),
            has_finished: false,
            scope,
            source: Source::default(),
            guards: Guards { allows_open: plan.allow_open, ..Guards::default() },
            revision: 0,
            has_fragile_fence: false,
            has_tls: false,
            needs_certificate: false,
            unchecked: Vec::new(),
        };
        let nodes = report.check_members(client).await?;
        if report.errors() > 0 {
            return Ok(report);
        }
        let notes = Notes::read(client).await?;
        // etcd may be stopped by now, and a node of this cluster may respond at its address.
        if notes.migration().is_some_and(|it| it.phase() == Phase::Finished) && first_key(client).await?.is_some() {
            report.finished();
            return Ok(report);
        }
        etcd.find_member().await?;
        let header = etcd.header(&plan.range, 0).await.map_err(|status| etcd.failure(&status))?;
        report.revision = header.revision.unsigned_abs();
        report.source = source::describe(etcd, &plan.options, header.cluster_id).await?;
        report.scope.key_bytes_max = least(&nodes, |it| it.key_bytes_max);
        report.scope.value_bytes_max = least(&nodes, |it| it.value_bytes_max);
        report.scope.step_bytes_max = least(&nodes, |it| it.step_bytes_max);

        let database_bytes = report.check_versions(etcd, plan).await?;
        if report.errors() > 0 {
            return Ok(report);
        }
        report.check_alarms(etcd, plan, notes.attempt()).await?;
        let is_new = report.check_destination(client, plan, &notes).await?;
        if is_new || reads_keys {
            report.check_data(etcd, &plan.range, &nodes).await?;
        }
        report.check_history(etcd, database_bytes, &nodes, is_new).await?;
        let mut known = Configuration::discover(etcd, &plan.etcd_files).await;
        report.probe_tls(etcd, plan, &mut known).await?;
        report.check_access(client, etcd, plan, &nodes, &notes).await?;
        report.check_clients(etcd, plan, &nodes).await;
        report.check_listeners(etcd, plan, &nodes, &known).await;
        report.check_flags(etcd, plan, &nodes, &known);
        Ok(report)
    }

    fn finished(&mut self) {
        self.has_finished = true;
        self.error("the migration into this cluster has already finished, so nothing is left to copy");
    }

    pub(crate) fn errors(&self) -> u64 {
        self.findings.iter().filter(|finding| finding.level == "error").count() as u64
    }

    fn ok(&mut self, text: impl Into<String>) {
        self.findings.push(Finding { level: "ok", text: text.into() });
    }

    fn warning(&mut self, text: impl Into<String>) {
        self.findings.push(Finding { level: "warning", text: text.into() });
    }

    fn error(&mut self, text: impl Into<String>) {
        self.findings.push(Finding { level: "error", text: text.into() });
    }

    /// Reports that this cluster would admit clients that etcd refuses.
    fn exposure(&mut self, plan: &Plan, text: &str) {
        if plan.allow_open {
            self.warning(text)
        } else {
            self.error(format!("{text}, or accept this with --allow-open"))
        }
    }

    /// Reports that this cluster may admit clients that etcd refuses, because the opposite could not be proven.
    fn unknown(&mut self, plan: &Plan, text: &str) {
        if plan.allow_unknown {
            self.warning(text)
        } else {
            self.error(format!("{text}, or accept this with --allow-unknown"))
        }
    }

    /// Reports that programs may lose their way to the data.
    fn lock_out(&mut self, plan: &Plan, text: &str) {
        if plan.allow_unserved {
            self.warning(text)
        } else {
            self.error(format!("{text}, or accept this with --allow-unserved"))
        }
    }

    /// Warns about the nodes whose settings need attention, if there are any.
    fn warn_of_nodes(&mut self, nodes: &[Node], needs_attention: impl Fn(&NodeSettings) -> bool, text: &str) {
        if let Some(names) = names_of(nodes, needs_attention) {
            self.warning(format!("{text} on {names}"));
        }
    }

    async fn check_members(&mut self, client: &Client) -> Result<Vec<Node>, Failure> {
        let mut nodes = Vec::new();
        for member in all_members(client).await? {
            match client.settings_at(&member.client_address).await {
                Ok(settings) => nodes.push(Node { member, settings }),
                Err(error @ Error::Permission { .. }) => return Err(error.into()),
                Err(error) => {
                    self.warning(format!("the settings of {} were not checked: {error}", member.name));
                    self.unchecked.push(member.name);
                }
            }
        }
        if nodes.is_empty() && self.errors() == 0 {
            self.error("no member of this cluster has reported its settings; check `raftkv-cli status`");
        }
        Ok(nodes)
    }

    async fn check_alarms(&mut self, etcd: &Etcd, plan: &Plan, attempt: Attempt) -> Result<(), Failure> {
        let alarms = match etcd.call::<_, AlarmResponse>("Maintenance/Alarm", AlarmRequest::default()).await {
            Ok(response) => response.alarms,
            Err(status) if is_denied(&status) => Vec::new(),
            Err(status) => return Err(etcd.failure(&status)),
        };
        for id in alarms.iter().filter(|alarm| alarm.alarm() == AlarmType::Corrupt).map(|alarm| alarm.member_id) {
            if attempt.age_of(id).is_some() {
                self.warning("an earlier cut-over has fenced etcd, so it refuses writes until this command or `raftkv-cli migrate --abort` runs");
            } else if is_fence(id) {
                self.error("the cut-over of another raftkv cluster has fenced etcd, so that cluster may have newer data; if it is gone for good, lift the fence as \"The way back\" in docs/migration.md shows");
            } else {
                self.error(format!("etcd reports that its member {id:x} is corrupt; repair etcd first"));
            }
        }
        // With that alarm already active, the fence stays in effect.
        if self.has_fragile_fence && alarms.iter().all(|alarm| alarm.alarm() != AlarmType::Nospace) {
            self.check_quota(etcd, plan).await;
        }
        if plan.range != Range::all() && matches!(plan.goal, Goal::CutOver { .. }) {
            self.warning("the cut-over fences all of etcd, including the keys outside the prefix");
        }
        Ok(())
    }

    /// Returns whether the migration is new.
    async fn check_destination(&mut self, client: &Client, plan: &Plan, notes: &Notes) -> Result<bool, Failure> {
        let is_same = notes.migration().is_some_and(|it| it.source == plan.source(self.source.cluster_id));
        let is_new = notes.migration().is_none_or(|it| it.phase() == Phase::Finished);
        let stage = notes.attempt().stage();
        let revision = notes.revision();
        if is_new && (notes.attempt().has_opened() || (is_same && revision >= self.revision)) {
            self.finished();
        } else if is_new && let Some(key) = first_key(client).await? {
            self.error(format!("this cluster has keys, such as {key}, but it must be empty; delete them if no program needs them, or create a new cluster"));
        } else if is_new && !client.list_leases(0).await?.leases.is_empty() {
            self.error("this cluster has leases, but it must be empty; let them expire, or create a new cluster");
        } else if !is_new && !is_same {
            self.error("this cluster has an unfinished migration from another etcd, or of another prefix; continue that one, or create a new cluster");
        } else if revision > self.revision || (is_new && revision == self.revision && revision > 1) {
            self.error(format!("this cluster is already at revision {revision}, which is not before etcd's revision; create a new cluster"));
        } else if !matches!(plan.goal, Goal::CutOver { .. }) && stage == Stage::Sealed {
            self.error("a cut-over has copied all of etcd's writes; end it with --cut-over, --finish or --abort");
        } else if is_new {
            self.ok("this cluster is empty");
        } else {
            self.ok("this cluster has an unfinished migration from this etcd, which continues");
        }
        Ok(is_new)
    }
}

async fn first_key(client: &Client) -> Result<Option<String>, Failure> {
    let first = client.scan(Scan::new(Range::all()).keys_only().limit(1)).await?.next().await?;
    Ok(first.map(|kv| printable(&kv.key, 60)))
}

/// Returns the smallest value that a setting has on any node.
fn least(nodes: &[Node], setting: fn(&NodeSettings) -> u64) -> u64 {
    nodes.iter().map(|node| setting(&node.settings)).min().unwrap_or(0)
}

/// Lists the nodes whose settings match, or returns `None` if there is no such node.
fn names_of(nodes: &[Node], matches: impl Fn(&NodeSettings) -> bool) -> Option<String> {
    let names: Vec<&str> =
        nodes.iter().filter(|node| matches(&node.settings)).map(|node| &node.member.name[..]).collect();
    (!names.is_empty()).then(|| names.join(", "))
}
