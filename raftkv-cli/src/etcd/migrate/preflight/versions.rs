//! Checks that the version of each member of etcd can be migrated safely.

use super::Preflight;
use crate::etcd::connection::is_denied;
use crate::etcd::migrate::{Goal, Plan, source};
use crate::etcd::pairs::bounds;
use crate::etcd::{Etcd, format_names};
use crate::failure::Failure;
use crate::output::human_bytes;
use client::Range;
use etcd_api::etcdserverpb::{RangeRequest, RangeResponse, StatusRequest, StatusResponse};
use futures_util::future::join_all;
use serde::Deserialize;
use std::time::Duration;

/// How long another member may take to report its version. It may not be reachable from here.
const VERSION_TIME_MAX: Duration = Duration::from_secs(2);

/// The largest request that etcd recommends to allow.
const REQUEST_BYTES_MAX: f64 = 10.0 * 1024.0 * 1024.0;

type Version = [u64; 3];

#[derive(Deserialize)]
struct Versions {
    etcdserver: String,
}

impl Preflight {
    /// Returns the size of the data in etcd's database, or zero if etcd does not report it.
    pub(super) async fn check_versions(&mut self, etcd: &Etcd, plan: &Plan) -> Result<u64, Failure> {
        let mut members = source::connections(etcd, &plan.options, &self.source);
        members[1..].iter_mut().for_each(|member| *member = member.with_timeout(VERSION_TIME_MAX));
        let reports: Vec<(String, u64)> = join_all(members.iter().map(report)).await.into_iter().flatten().collect();
        let database_bytes = reports.iter().map(|(_, bytes)| *bytes).max().unwrap_or(0);
        let mut names: Vec<&str> = reports.iter().map(|(name, _)| &name[..]).collect();
        names.sort_unstable();
        names.dedup();
        let size = if database_bytes > 0 {
            format!(", and its database has {}", human_bytes(database_bytes))
        } else {
            String::new()
        };
        match &names[..] {
            [] => self.warning("etcd does not report its version; check that it is one of 3.4 to 3.7"),
            names => self.ok(format!("etcd {} is at revision {}{size}", format_names(names), self.revision)),
        }
        for name in &names {
            match (parse(name), format_names(&[name])) {
                (Some(version), name) if let Some(defect) = defect(version) => {
                    self.error(format!("etcd {name} {defect}; upgrade etcd first"));
                }
                (Some([3, 0..=7, _]), _) => {}
                (_, name) => self.warning(format!("this release of raftkv was not tested with etcd {name}")),
            }
        }
        self.has_fragile_fence = names.iter().any(|name| parse(name).is_some_and(|version| version < [3, 6, 0]));
        self.scope.watches_all = plan.range == Range::all() || may_read_all(etcd).await?;
        let is_trusted = |name: &&str| parse(name).is_some_and(reports_progress_in_order);
        if !self.scope.watches_all && (names.is_empty() || !names.iter().all(is_trusted)) {
            self.error(
                "before versions 3.4.31 and 3.5.13, etcd cannot tell when a watch on a prefix has received all changes; \
                 give --etcd-user a user who may read all keys, or upgrade etcd",
            );
        }
        Ok(database_bytes)
    }

    /// Before version 3.6, the alarm `NOSPACE` replaces the effect of the fence, and lets deletes through.
    /// Any put that does not fit raises it, even behind the fence.
    pub(super) async fn check_quota(&mut self, etcd: &Etcd, plan: &Plan) {
        let members = source::connections(etcd, &plan.options, &self.source);
        let metrics = join_all(members.iter().map(|member| member.target().fetch("/metrics", VERSION_TIME_MAX))).await;
        let text = "etcd's database is close to its quota, and this version of etcd stops enforcing the fence when it runs out \
                    of space; compact and defragment etcd, or raise --quota-backend-bytes";
        match metrics.iter().flatten().any(|page| is_nearly_full(&String::from_utf8_lossy(page))) {
            true if matches!(plan.goal, Goal::CutOver { .. }) => self.error(text),
            true => self.warning(text),
            false => {}
        }
    }
}

/// Returns the version of a member, and the size of its data.
async fn report(member: &Etcd) -> Option<(String, u64)> {
    match member.call::<_, StatusResponse>("Maintenance/Status", StatusRequest {}).await {
        Ok(status) => Some((status.version, status.db_size_in_use.unsigned_abs())),
        // Some versions show their status only to `root`.
        Err(status) if is_denied(&status) => {
            member.target().fetch_json::<Versions>("/version", member.timeout()).await.map(|it| (it.etcdserver, 0))
        }
        Err(_) => None,
    }
}

async fn may_read_all(etcd: &Etcd) -> Result<bool, Failure> {
    let (key, range_end) = bounds(&Range::all());
    // etcd checks the permission first, and then refuses the revision without visiting any key.
    let request = RangeRequest { key, range_end, revision: i64::MAX, count_only: true, ..RangeRequest::default() };
    match etcd.call::<_, RangeResponse>("KV/Range", request).await {
        Err(status) if is_denied(&status) => Ok(false),
        Err(status) if status.code() != tonic::Code::OutOfRange => Err(etcd.failure(&status)),
        Ok(_) | Err(_) => Ok(true),
    }
}

fn is_nearly_full(metrics: &str) -> bool {
    let value = |name| metrics.lines().find_map(|line| line.strip_prefix(name)?.trim().parse::<f64>().ok());
    let sizes = value("etcd_mvcc_db_total_size_in_bytes ").zip(value("etcd_server_quota_backend_bytes "));
    sizes.is_some_and(|(size, quota)| quota > 0.0 && size + REQUEST_BYTES_MAX > 0.95 * quota)
}

fn parse(name: &str) -> Option<Version> {
    let mut numbers = name.split(['.', '-', '+']).map(|number| number.parse().ok());
    Some([numbers.next()??, numbers.next()??, numbers.next()??])
}

fn defect(version: Version) -> Option<&'static str> {
    match version {
        [0..=2, _, _] | [3, 0..=3, _] => {
            Some("is older than version 3.4, which is the oldest version that can be migrated")
        }
        [3, 5, 0..=2] => Some("can lose writes when a member crashes, so its members may hold different data"),
        _ => None,
    }
}

/// Whether a progress notification is sent only after all earlier events.
fn reports_progress_in_order(version: Version) -> bool {
    matches!(version, [3, 4, 31..=u64::MAX]) || version >= [3, 5, 13]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_database_is_nearly_full_if_one_request_could_fill_it() {
        let page =
            |size, quota| format!("etcd_mvcc_db_total_size_in_bytes {size}\netcd_server_quota_backend_bytes {quota}\n");
        assert!(is_nearly_full(&page("2.1e+09", "2.147483648e+09")) && is_nearly_full(&page("20480", "4.194304e+06")));
        assert!(!is_nearly_full(&page("1.9e+09", "2.147483648e+09")) && !is_nearly_full(&page("20480", "-1")));
    }

    #[test]
    fn versions_are_refused_or_trusted_by_their_defects() {
        let judge = |name| parse(name).map(|version| (defect(version).is_none(), reports_progress_in_order(version)));
        for (names, expected) in [
            (&["2.3.8", "3.3.27", "3.5.0", "3.5.2"][..], Some((false, false))),
            (&["3.4.0", "3.4.30", "3.5.3", "3.5.12"], Some((true, false))),
            (&["3.4.31", "3.5.13", "3.6.0-rc.1", "3.7.4", "4.0.0"], Some((true, true))),
            (&["", "3.5", "x.y.z"], None),
        ] {
            names.iter().for_each(|name| assert_eq!(judge(name), expected, "{name}"));
        }
    }
}
