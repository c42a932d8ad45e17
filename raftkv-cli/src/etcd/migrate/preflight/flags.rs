//! Compares the settings of etcd with those of this cluster, and names those that could not be determined.

use super::configuration::{Configuration, SAVE_THE_PROCESS};
use super::{Node, Preflight, names_of};
use crate::etcd::Etcd;
use crate::etcd::migrate::Plan;
use pki::{revocation_list, small_file};

/// Flags that have no equivalent, each with its consequence.
const UNSUPPORTED: [(&str, &str); 2] = [
    ("listen-metrics-urls", "scrape /metrics on the API port instead, or on node.listen_http"),
    ("cipher-suites", "raftkv offers only cipher suites with ECDHE and authenticated encryption"),
];

impl Preflight {
    pub(super) fn check_flags(&mut self, etcd: &Etcd, plan: &Plan, nodes: &[Node], known: &Configuration) {
        self.report_knowledge(etcd, plan, known);
        self.check_revocations(plan, nodes, known);
        if known.serves_v2() {
            self.warning("etcd has --enable-v2, which has no equivalent; programs that use the v2 API will fail, and its keys are not copied");
        }
        let text = "alert rules for etcd find no metrics, unless you set api.etcd_metrics";
        self.warn_of_nodes(nodes, |it| it.api_port.is_some() && !it.has_etcd_metrics, text);
        let compacts = known.is_set("auto-compaction-retention");
        let text = "etcd is not known to compact its history automatically, but old revisions will expire here; if \
                    programs read them, set compact_age and compact_revisions to none with raftkv-cli settings set";
        self.warn_of_nodes(nodes, |it| it.compacts && !compacts, text);
        let text = "etcd compacts its history automatically; set cluster.compact_age or cluster.compact_revisions with raftkv-cli settings set";
        self.warn_of_nodes(nodes, |it| !it.compacts && compacts, text);
        let number = |flag| known.value(flag).and_then(|text| text.parse::<u64>().ok()).unwrap_or(0);
        let (bytes, operations) = (number("max-request-bytes"), number("max-txn-ops"));
        let text = format!("etcd has --max-request-bytes={bytes}; set node.etcd_request_bytes_max to that value");
        self.warn_of_nodes(nodes, |it| it.etcd_request_bytes_max < bytes, &text);
        let text =
            format!("etcd has --max-txn-ops={operations}; set api.etcd_transaction_operations_max to that value");
        self.warn_of_nodes(nodes, |it| u64::from(it.etcd_operations_max) < operations, &text);
        if known.value("auth-token").is_some_and(|text| text.starts_with("jwt")) {
            self.warning("etcd issues JWTs, which this cluster does not accept; programs with a password log in again, but others fail");
        }
        for (flag, consequence) in UNSUPPORTED.into_iter().filter(|(flag, _)| known.is_set(flag)) {
            self.warning(format!("etcd has --{flag}, which has no equivalent; {consequence}"));
        }
        if known.is_set("client-cert-allowed-hostname") {
            self.exposure(plan, "etcd has --client-cert-allowed-hostname, but a CA in tls.api_client_ca admits all of its certificates; give the programs new certificates");
        }
    }

    fn report_knowledge(&mut self, etcd: &Etcd, plan: &Plan, known: &Configuration) {
        match known.gap {
            // A client that this member refuses may be admitted by another, but then it gains nothing here.
            None => self.ok(format!("the settings of etcd's member at {} are known", etcd.target().authority())),
            Some(gap) if self.needs_certificate => self.unknown(plan, &format!(
                "{gap}, so it is unknown whether it has a certificate revocation list or admits only certain names; {SAVE_THE_PROCESS}"
            )),
            Some(gap) => self.warning(format!(
                "{gap}, so it is unknown whether it has further listeners or other settings that need attention; {SAVE_THE_PROCESS}"
            )),
        }
    }

    fn check_revocations(&mut self, plan: &Plan, nodes: &[Node], known: &Configuration) {
        let flag = "client-crl-file";
        if !known.is_set(flag) && plan.etcd_lists.is_none() {
            return;
        }
        let file = known.local_path(flag).and_then(|path| small_file::read(&path).ok());
        let digests = file.and_then(|bytes| revocation_list::digests_of(&bytes).ok()).or(plan.etcd_lists.clone());
        let lacks_list = |lists: &[bytes::Bytes]| match &digests {
            Some(digests) => digests.iter().any(|digest| lists.iter().all(|list| list[..] != digest[..])),
            None => lists.is_empty(),
        };
        if let Some(names) = names_of(nodes, |it| lacks_list(&it.revocation_lists)) {
            self.exposure(plan, &format!("etcd has --{flag}, but that list is not in effect on {names}, so revoked certificates would work again; set tls.crl to a copy of the file"));
        } else if !self.unchecked.is_empty() {
            let names = self.unchecked.join(", ");
            self.unknown(
                plan,
                &format!(
                    "etcd has --{flag}, and it is unknown whether that list is in effect on {names}; start every node"
                ),
            );
        } else if digests.is_some() {
            self.ok("every node has etcd's certificate revocation list");
        } else {
            self.unknown(plan, &format!("etcd has --{flag}, which this command cannot read, so it is unknown whether the nodes have that list; give a copy of the file with --etcd-crl"));
        }
    }
}
