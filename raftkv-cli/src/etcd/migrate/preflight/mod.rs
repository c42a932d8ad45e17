//! Checks, without changing anything, whether this cluster can take the place of etcd.

mod clients;
mod data;
mod flags;

use super::cut_over::FENCE_MEMBER;
use super::{Goal, Plan, access, destination};
use crate::etcd::connection::is_denied;
use crate::etcd::{Etcd, format_count};
use crate::failure::Failure;
use crate::output::{human_bytes, printable};
use client::admin::control::{NodeSettings, Phase};
use client::{Client, Error, Member, Range, Scan};
use etcd_api::etcdserverpb::{
    AlarmRequest, AlarmResponse, AlarmType, RangeRequest, RangeResponse, StatusRequest, StatusResponse,
};
use serde::Serialize;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The first format with the commands of a migration.
const FORMAT: u32 = 6;

/// The report, and what the migration needs from it.
#[derive(Default)]
pub(crate) struct Preflight {
    pub(crate) findings: Vec<Finding>,
    /// Identifies the etcd cluster and the prefix.
    pub(super) source: u64,
    pub(super) cluster_id: u64,
    pub(super) step_bytes_max: usize,
    /// The revision and the users that etcd had at the start.
    pub(super) revision: u64,
    pub(super) users: Vec<String>,
    /// Whether an earlier cut-over has left etcd fenced.
    pub(super) is_fenced: bool,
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
        let mut report = Preflight::default();
        let nodes = report.check_members(client).await?;
        if report.errors() > 0 {
            return Ok(report);
        }
        let (key, _) = crate::etcd::pairs::bounds(&plan.range);
        let first = etcd
            .call::<_, RangeResponse>("KV/Range", RangeRequest { key, count_only: true, ..RangeRequest::default() })
            .await;
        let header = first.map_err(|status| etcd.failure(&status))?.header.unwrap_or_default();
        report.source = xxh3_64_with_seed(&plan.range.start, header.cluster_id);
        (report.cluster_id, report.revision) = (header.cluster_id, header.revision.unsigned_abs());
        let smallest = nodes.iter().map(|node| node.settings.step_bytes_max).min().unwrap_or(0);
        report.step_bytes_max = usize::try_from(smallest).unwrap_or(usize::MAX);

        report.check_etcd(etcd, header.revision, plan).await?;
        let is_new = report.check_destination(client, report.revision).await?;
        if is_new || reads_keys {
            report.check_data(etcd, &plan.range, &nodes).await?;
        }
        let is_guarded = report.check_access(client, etcd, plan).await?;
        report.check_clients(etcd, plan, &nodes, is_guarded).await?;
        report.check_flags(etcd, plan, &nodes).await;
        Ok(report)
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

    /// Warns about the nodes whose settings need attention, if there are any.
    fn warn_of_nodes(&mut self, nodes: &[Node], needs_attention: impl Fn(&NodeSettings) -> bool, text: &str) {
        if let Some(names) = names_of(nodes, needs_attention) {
            self.warning(format!("{text} on {names}"));
        }
    }

    async fn check_members(&mut self, client: &Client) -> Result<Vec<Node>, Failure> {
        let mut nodes = Vec::new();
        for member in client.member_list().await? {
            match client.settings_at(&member.client_address).await {
                Ok(settings) if settings.format_max >= FORMAT => nodes.push(Node { member, settings }),
                Ok(_) | Err(Error::Unsupported { .. }) => {
                    let name = member.name;
                    self.error(format!(
                        "{name} does not support format {FORMAT}; upgrade it, or remove node.format_max"
                    ));
                }
                Err(error @ Error::Permission { .. }) => return Err(error.into()),
                Err(error) => self.warning(format!("the settings of {} were not checked: {error}", member.name)),
            }
        }
        if nodes.is_empty() && self.errors() == 0 {
            self.error("no member of this cluster has reported its settings; check `raftkv-cli status`");
        }
        Ok(nodes)
    }

    async fn check_etcd(&mut self, etcd: &Etcd, revision: i64, plan: &Plan) -> Result<(), Failure> {
        // Some versions of etcd show their status only to `root`.
        match etcd.call::<_, StatusResponse>("Maintenance/Status", StatusRequest {}).await {
            Ok(StatusResponse { version, db_size, .. }) => {
                let (version, size) = (printable(version.as_bytes(), 32), human_bytes(db_size.unsigned_abs()));
                self.ok(format!("etcd {version} is at revision {revision}, and its database has {size}"));
            }
            Err(_) => self.ok(format!("etcd is at revision {revision}")),
        }
        let alarms = match etcd.call::<_, AlarmResponse>("Maintenance/Alarm", AlarmRequest::default()).await {
            Ok(response) => response.alarms,
            Err(status) if is_denied(&status) => Vec::new(),
            Err(status) => return Err(etcd.failure(&status)),
        };
        for alarm in alarms.iter().filter(|alarm| alarm.alarm() == AlarmType::Corrupt) {
            if alarm.member_id == FENCE_MEMBER {
                self.is_fenced = true;
                self.warning("an earlier cut-over has fenced etcd, so it refuses writes until `etcdctl alarm disarm`");
            } else {
                self.error(format!("etcd reports that its member {:x} is corrupt; repair etcd first", alarm.member_id));
            }
        }
        if plan.range != Range::all() && matches!(plan.goal, Goal::CutOver { .. }) {
            self.warning("the cut-over fences all of etcd, including the keys outside the prefix");
        }
        Ok(())
    }

    /// Returns whether the migration is new.
    async fn check_destination(&mut self, client: &Client, etcd_revision: u64) -> Result<bool, Failure> {
        let state = destination::show(client).await?;
        let is_same = state.migration.as_ref().is_some_and(|migration| migration.source == self.source);
        let phase = state.migration.as_ref().map(|migration| migration.phase());
        let is_new = phase.is_none_or(|phase| phase == Phase::Finished);
        if is_new && !is_empty(client).await? {
            self.error(if is_same {
                "the migration from this etcd has already finished; to repeat it, create a new cluster"
            } else {
                "this cluster has keys or leases, but it must be empty; remove them, or create a new cluster"
            });
        } else if !is_new && !is_same {
            self.error("this cluster has an unfinished migration from another etcd, or of another prefix; continue that one, or create a new cluster");
        } else if state.revision > etcd_revision || (is_new && state.revision == etcd_revision && etcd_revision > 1) {
            self.error(format!(
                "this cluster is already at revision {}, which is not before etcd's revision; create a new cluster",
                state.revision
            ));
        } else {
            self.ok(if is_new {
                "this cluster is empty"
            } else {
                "this cluster has an unfinished migration from this etcd, which continues"
            });
        }
        Ok(is_new)
    }

    /// Returns whether this cluster will have access control.
    async fn check_access(&mut self, client: &Client, etcd: &Etcd, plan: &Plan) -> Result<bool, Failure> {
        let (is_enabled, own) = (access::status(etcd).await?.is_enabled, client.access_status().await?);
        let Some(definitions) = access::definitions(etcd).await? else {
            if matches!(plan.goal, Goal::CutOver { .. }) {
                self.error("only a user with the role `root` can fence etcd; name such a user with --etcd-user");
            } else if own.enabled {
                self.warning(
                    "users and roles are not copied, because only a user with the role `root` can read them in etcd",
                );
            } else {
                self.exposure(plan, "etcd has access control, but this user cannot read its users and roles, so every client would have full access here; use a user with the role `root`, or run `raftkv-cli auth enable`");
            }
            return Ok(own.enabled);
        };
        self.users = definitions.users.keys().cloned().collect();
        let (users, roles) = (definitions.users.len() as u64, definitions.roles.len() as u64);
        let copied = format!("{} and {} are copied", format_count(users, "user"), format_count(roles, "role"));
        match (is_enabled, own.enabled) {
            (true, _) => self.ok(format!("etcd has access control, which is enabled here too; {copied}")),
            (false, true) => self.warning("etcd has no access control, but this cluster has; give each program a user, or run `raftkv-cli auth disable`"),
            (false, false) => self.ok(format!("etcd has no access control; {copied}")),
        }
        if is_enabled
            && definitions.users.get(&own.own_name).is_some_and(|roles| !roles.iter().any(|role| role == access::ROOT))
        {
            self.error(format!("etcd's user `{}` would become an administrator, because this command runs under the same name; use a certificate with another name", own.own_name));
        }
        let names = access::without_password(client, etcd, &definitions).await?;
        if !names.is_empty() {
            self.warning(format!(
                "etcd does not reveal passwords; set them again with `raftkv-cli user password NAME` for: {}",
                names.join(", ")
            ));
        }
        let extra = client.users().await?.into_iter().map(|user| user.name);
        let extra: Vec<String> =
            extra.filter(|name| !definitions.users.contains_key(name) && *name != own.own_name).collect();
        if !extra.is_empty() {
            self.warning(format!(
                "these users exist only here, and keep their rights until you delete them: {}",
                extra.join(", ")
            ));
        }
        Ok(is_enabled || own.enabled)
    }
}

async fn is_empty(client: &Client) -> Result<bool, Failure> {
    let first = client.scan(Scan::new(Range::all()).keys_only().limit(1)).await?.next().await?;
    Ok(first.is_none() && client.list_leases(0).await?.leases.is_empty())
}

/// Lists the nodes whose settings match, or returns `None` if there is no such node.
fn names_of(nodes: &[Node], matches: impl Fn(&NodeSettings) -> bool) -> Option<String> {
    let names: Vec<&str> =
        nodes.iter().filter(|node| matches(&node.settings)).map(|node| &node.member.name[..]).collect();
    (!names.is_empty()).then(|| names.join(", "))
}
