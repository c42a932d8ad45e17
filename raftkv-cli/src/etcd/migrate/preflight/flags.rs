//! Compares the command line of etcd, which it publishes at `/debug/vars`, with the settings of this
//! cluster.

use super::{Node, Preflight};
use crate::etcd::Etcd;
use crate::etcd::migrate::Plan;
use serde::Deserialize;

/// Flags that have no equivalent, each with its consequence.
const UNSUPPORTED: [(&str, &str); 3] = [
    ("listen-metrics-urls", "scrape /metrics on the API port instead, or on node.listen_http"),
    ("enable-v2", "programs that use the v2 API will fail, and its keys are not copied"),
    ("cipher-suites", "raftkv offers only cipher suites with ECDHE and authenticated encryption"),
];
/// Flags with which etcd refuses certificates that its CA has signed.
const RESTRICTIONS: [&str; 2] = ["client-crl-file", "client-cert-allowed-hostname"];

#[derive(Deserialize)]
struct Variables {
    cmdline: Vec<String>,
}

impl Preflight {
    pub(super) async fn check_flags(&mut self, etcd: &Etcd, plan: &Plan, nodes: &[Node]) {
        let text = "alert rules for etcd find no metrics, unless you set api.etcd_metrics";
        self.warn_of_nodes(nodes, |it| it.api_port.is_some() && !it.has_etcd_metrics, text);
        let line = etcd.target().fetch_json::<Variables>("/debug/vars", etcd.timeout()).await.map(|it| it.cmdline);
        let line = line.filter(|line| line.len() > 1 && value(line, "config-file").is_none());
        let retention = line.as_ref().and_then(|line| value(line, "auto-compaction-retention"));
        let text = "etcd is not known to compact its history automatically, but old revisions will expire here; if \
                    programs read them, set compact_age and compact_revisions to none with raftkv-cli settings set";
        self.warn_of_nodes(nodes, |it| it.compacts && matches!(retention, None | Some("0")), text);
        let Some(line) = line else {
            return self.warning("etcd's settings are not on its command line, so they were not checked; compare them with the table in docs/migration.md");
        };
        let number = |flag| value(&line, flag).and_then(|text| text.parse::<u64>().ok()).unwrap_or(0);
        let (bytes, operations) = (number("max-request-bytes"), number("max-txn-ops"));
        let text = format!("etcd has --max-request-bytes={bytes}; set node.etcd_request_bytes_max to that value");
        self.warn_of_nodes(nodes, |it| it.etcd_request_bytes_max < bytes, &text);
        let text =
            format!("etcd has --max-txn-ops={operations}; set api.etcd_transaction_operations_max to that value");
        self.warn_of_nodes(nodes, |it| u64::from(it.etcd_operations_max) < operations, &text);
        let is_set = |flag| value(&line, flag).is_some_and(|text| !["0", "false", ""].contains(&text));
        let text = "etcd compacts its history automatically; set cluster.compact_age or cluster.compact_revisions with raftkv-cli settings set";
        self.warn_of_nodes(nodes, |it| !it.compacts && is_set("auto-compaction-retention"), text);
        if value(&line, "auth-token").is_some_and(|text| text.starts_with("jwt")) {
            self.warning("etcd issues JWTs, which this cluster does not accept; programs with a password log in again, but others fail");
        }
        for (flag, consequence) in UNSUPPORTED.into_iter().filter(|(flag, _)| is_set(flag)) {
            self.warning(format!("etcd has --{flag}, which has no equivalent; {consequence}"));
        }
        for flag in RESTRICTIONS.into_iter().filter(|flag| is_set(flag)) {
            self.exposure(plan, &format!("etcd has --{flag}, but a CA in tls.api_client_ca admits all of its certificates; give the programs new certificates"));
        }
    }
}

/// Returns the last value of a flag, in any of the forms that Go accepts.
fn value<'a>(line: &'a [String], flag: &str) -> Option<&'a str> {
    line.iter().enumerate().rev().find_map(|(position, word)| {
        match word.strip_prefix('-')?.trim_start_matches('-').strip_prefix(flag)? {
            "" => Some(line.get(position + 1).filter(|next| !next.starts_with('-')).map_or("true", String::as_str)),
            rest => rest.strip_prefix('='),
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_are_found_in_every_form() {
        let line = "etcd -a 1 --b=2 --b-c=3 --d --a=4 -e".split(' ').map(str::to_owned).collect::<Vec<_>>();
        let values = ["a", "b", "b-c", "d", "e", "f"].map(|flag| value(&line, flag));
        assert_eq!(values, [Some("4"), Some("2"), Some("3"), Some("true"), Some("true"), None]);
    }
}
