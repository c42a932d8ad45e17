//! The checks of `audit`. The auditor trusts no node: every statement that it prints is signed.
//!
//! From the nodes' checkpoints, the auditor selects the checkpoint that covers the longest log.
//! That checkpoint must extend all other checkpoints: those of the other nodes, the checkpoint of
//! the previous round, and those in the given files. Nodes that present different logs are
//! therefore detected in the same way as a rewritten log.

use super::{AuditArguments, KeyChange, auditing_disabled, describe_double_vote, extend_trust, nodes};
use crate::connection::connect;
use crate::connection::globals::Globals;
use crate::failure::{Code, Failure};
use crate::formats::proof_files::{self, invalid, may_need_newer_keys};
use crate::output::{print_result, print_stderr};
use client::Client;
use client::proof::tree::is_consistent;
use client::proof::{Checkpoint, DoubleVote, Election, Receipt, SignedVote, Tally, Trust, VoteCollector};
use protocol::proto::admin::audit_request::Kind;
use protocol::proto::admin::{AuditBytes, AuditQuery, AuditReport, TreeSizes};
use serde_json::json;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::time::Duration;
use tokio::task::JoinSet;

const NEXT_STEP: &str = "keep the evidence, and see \"When the audit fails\" in docs/audit.md";

pub(super) struct Auditor<'a> {
    arguments: &'a AuditArguments,
    globals: &'a Globals,
    client: Client,
    trust: Option<Trust>,
    /// The number of key sets that have been printed.
    printed_key_sets: usize,
    /// The checkpoints that the log must extend, each with its source.
    known: Vec<(String, Checkpoint)>,
    /// The receipts from the command line that have not been checked yet.
    receipts: Vec<(String, Receipt)>,
    /// The size of the checkpoint that was printed last.
    printed_size: u64,
    /// The term of the newest proven election.
    term: u64,
    /// The later terms whose elections have been printed as unproven.
    unproven: BTreeSet<u64>,
    votes: VoteCollector,
    /// For each address, the version of its votes that has been checked.
    votes_versions: BTreeMap<String, u64>,
    /// The warnings of the previous round. A warning is not repeated while it still applies.
    warnings: BTreeSet<String>,
}

/// One node's response.
struct Report {
    address: String,
    report: AuditReport,
}

impl<'a> Auditor<'a> {
    pub(super) fn new(arguments: &'a AuditArguments, globals: &'a Globals) -> Result<Auditor<'a>, Failure> {
        let mut known = Vec::new();
        if let Some(path) = &arguments.checkpoint {
            drop(proof_files::create(path)?);
            if path.exists() {
                known.push((path.display().to_string(), proof_files::read(path)?));
            } else {
                print_stderr(&format!(
                    "warning: {} does not exist, so the log is not checked against an earlier checkpoint; unless this is the first audit, check the path",
                    path.display()
                ));
            }
        }
        let receipts = arguments.receipts.iter().map(|path| Ok((path.display().to_string(), proof_files::read(path)?)));
        Ok(Auditor {
            arguments,
            globals,
            trust: arguments.trust.as_deref().map(proof_files::read).transpose()?,
            receipts: receipts.collect::<Result<_, Failure>>()?,
            client: connect::client(globals)?,
            printed_key_sets: 0,
            known,
            printed_size: 0,
            term: 0,
            unproven: BTreeSet::new(),
            votes: VoteCollector::default(),
            votes_versions: BTreeMap::new(),
            warnings: BTreeSet::new(),
        })
    }

    /// Checks everything that is new since the previous round. After [`Code::Unavailable`], another
    /// round may succeed.
    pub(super) async fn round(&mut self) -> Result<(), Failure> {
        let reports = self.ask_nodes().await?;
        let keys = self.follow_keys(&reports).await;
        let Some(trust) = self.trust.clone() else { return keys };
        // A double vote explains most other findings, and the earlier keys may be enough to prove
        // it, so check the votes first.
        self.check_votes(&reports, &trust)?;
        keys?;
        self.show_key_sets(&trust)?;
        self.check_elections(&reports, &trust)?;
        self.check_log(&reports, &trust).await?;
        self.votes_versions = reports.into_iter().map(|it| (it.address, it.report.votes_version)).collect();
        Ok(())
    }

    /// Requests a report from every node. On success, returns at least one report.
    async fn ask_nodes(&mut self) -> Result<Vec<Report>, Failure> {
        let (mut asked, mut errors) = (JoinSet::new(), Vec::new());
        for line in self.client.cluster_status().await? {
            if let Err(error) = line.status {
                errors.push(error);
                continue;
            }
            let (client, address) = (self.client.clone(), line.address);
            let query = AuditQuery { term: self.term, votes_version: self.votes_versions.get(&address).copied() };
            asked.spawn(async move {
                client.audit_at(address.clone(), Kind::Report(query)).await.map(|report| Report { address, report })
            });
        }
        let mut reports = Vec::new();
        for answer in asked.join_all().await {
            answer.map_or_else(|error| errors.push(error), |report| reports.push(report));
        }
        if reports.is_empty() {
            return Err(errors.pop().expect("a client has at least one endpoint").into());
        }
        reports.sort_by(|a, b| a.address.cmp(&b.address));
        let silent = errors
            .iter()
            .map(|error| format!("{} sent no audit report, so that node is not checked", error.endpoint()));
        let mut warnings: BTreeSet<String> = silent.collect();
        if reports.iter().any(|it| it.report.current && !it.report.on && it.report.key_sets > 0) {
            warnings.insert("auditing is off, so no checkpoint covers the newest writes".to_owned());
        }
        if !is_current(&reports) {
            warnings.insert("no node has a leader, so there may be newer checkpoints".to_owned());
        }
        warnings.difference(&self.warnings).for_each(|warning| print_stderr(&format!("warning: {warning}")));
        self.warnings = warnings;
        Ok(reports)
    }

    async fn follow_keys(&mut self, reports: &[Report]) -> Result<(), Failure> {
        let mut sources: Vec<&Report> = reports.iter().collect();
        sources.sort_by_key(|it| Reverse(it.report.key_sets));
        let (client, sources) = (&self.client, &sources);
        // A single node that rejects the request must not stop the audit.
        let fetch = |first| async move {
            let mut fetched = client.key_sets_at(sources[0].address.clone(), first).await;
            for source in sources[1..].iter().filter(|it| it.report.current) {
                if fetched.is_err() {
                    fetched = client.key_sets_at(source.address.clone(), first).await;
                }
            }
            fetched
        };
        let Some(trust) = &mut self.trust else {
            self.trust = Some(fetch(0).await?.into_trust().ok_or_else(|| unless_behind(reports, auditing_disabled()))?);
            return Ok(());
        };
        for Report { address, report } in reports {
            trust.check_cluster(&report.cluster).map_err(|cause| invalid("the node's response", &cause).at(address))?;
        }
        if sources[0].report.key_sets != trust.sets().len() as u64 || self.printed_key_sets == 0 {
            let timeout = if is_current(reports) { self.globals.timeout } else { Duration::ZERO };
            extend_trust(trust, timeout, fetch).await.map_err(|failure| unless_behind(reports, failure))?;
        }
        Ok(())
    }

    fn show_key_sets(&mut self, trust: &Trust) -> Result<(), Failure> {
        for change in (self.printed_key_sets..trust.sets().len()).map(|number| KeyChange::of(trust, number)) {
            print_result(self.globals, &change, &json!(change))?;
        }
        self.printed_key_sets = trust.sets().len();
        Ok(())
    }

    fn check_votes(&mut self, reports: &[Report], trust: &Trust) -> Result<(), Failure> {
        let sent = reports.iter().flat_map(|it| &it.report.votes).filter_map(|bytes| SignedVote::decode(bytes));
        let votes = elections(reports).flat_map(|election| election.votes()).chain(sent);
        let proofs: Vec<DoubleVote> = votes.filter_map(|vote| self.votes.add(vote, trust)).collect();
        let by_case: BTreeMap<_, _> =
            proofs.iter().map(|it| ((it.0[0].vote().voter, it.0[0].vote().term), it)).collect();
        let describe = |((voter, term), proof): (_, &DoubleVote)| {
            format!(
                "{}; {}",
                describe_double_vote(proof),
                self.save(&format!("double-vote-node-{voter}-term-{term}"), proof)
            )
        };
        let findings: Vec<String> = by_case.into_iter().map(describe).collect();
        if findings.is_empty() { Ok(()) } else { Err(finding(findings.join("\nerror: "))) }
    }

    fn check_elections(&mut self, reports: &[Report], trust: &Trust) -> Result<(), Failure> {
        let mut tallies: Vec<(u64, Tally)> = elections(reports).map(|it| (it.term, it.tally(trust))).collect();
        // One node's corrupted copy of an election must not hide another node's valid copy.
        tallies.sort_by_key(|(term, tally)| (*term, tally.needed.saturating_sub(tally.voters.len())));
        tallies.dedup_by_key(|(term, _)| *term);
        for (term, Tally { leader, voters, needed }) in tallies {
            let proven = leader.filter(|_| voters.len() >= needed);
            let line = match proven {
                None if !self.unproven.insert(term) => continue,
                Some(leader) => format!("election of node {leader} in term {term}, signed by {}", nodes(&voters)),
                None => format!("election in term {term} NOT PROVEN: {} of {needed} signed votes", voters.len()),
            };
            let object = json!({ "kind": "election", "term": term, "proven": proven.is_some(), "leader": leader, "signers": voters });
            print_result(self.globals, line, &object)?;
            // A fabricated term must not hide the elections that follow.
            self.term = proven.map_or(self.term, |_| self.term.max(term));
        }
        self.unproven.retain(|term| *term > self.term);
        Ok(())
    }

    async fn check_log(&mut self, reports: &[Report], trust: &Trust) -> Result<(), Failure> {
        // The nodes may not yet have the key set that signed a given file.
        let wrong = |source: &str, cause| {
            let failure = invalid(source, &cause);
            if may_need_newer_keys(&cause) { unless_behind(reports, failure) } else { failure }
        };
        for (source, checkpoint) in &self.known {
            checkpoint.verify(trust).map_err(|cause| wrong(source, cause))?;
        }
        for (source, receipt) in &self.receipts {
            receipt.verify(trust).map_err(|cause| wrong(source, cause))?;
        }
        self.known.extend(self.receipts.drain(..).map(|(source, receipt)| (source, receipt.checkpoint)));
        let mut reported = Vec::new();
        for Report { address, report } in reports {
            let Some(text) = &report.checkpoint else { continue };
            let verified = text.parse().and_then(|it: Checkpoint| Ok((it.verify(trust)?, it)));
            let (signers, checkpoint) =
                verified.map_err(|cause| invalid("the node's checkpoint", &cause).at(address))?;
            reported.push((address, checkpoint, signers));
        }
        let largest = reported.iter().max_by_key(|(_, checkpoint, _)| checkpoint.size);
        let size = largest.map_or(0, |(_, checkpoint, _)| checkpoint.size);
        if let Some((source, old)) = self.known.iter().find(|(_, old)| old.size > size) {
            if !is_current(reports) {
                return Err(behind());
            }
            let saved = self.save_checkpoints([old].into_iter().chain(largest.map(|(_, checkpoint, _)| checkpoint)));
            return Err(finding(format!(
                "the log was truncated: it has size {size}, but {source} has size {}; {saved}",
                old.size
            )));
        }
        let waiting = || Failure::new(Code::Unavailable, "no checkpoint is signed yet").with_next("raftkv-cli status");
        let (address, newest, signers) = largest.ok_or_else(waiting)?;
        let others = reported.iter().map(|(address, checkpoint, _)| (*address, checkpoint));
        for (source, old) in self.known.iter().map(|(source, old)| (source, old)).chain(others) {
            if !self.extends_checkpoint(reports, old, newest).await? {
                let saved = self.save_checkpoints([old, newest].into_iter());
                return Err(finding(format!(
                    "the log has forked: the log of {address} does not continue the log of {source}; {saved}"
                )));
            }
        }
        self.accept(newest, &signers.iter().map(|signer| signer.node).collect::<Vec<_>>())
    }

    /// Returns whether `new` extends `old`. One valid consistency proof from any node is enough.
    async fn extends_checkpoint(
        &self,
        reports: &[Report],
        old: &Checkpoint,
        new: &Checkpoint,
    ) -> Result<bool, Failure> {
        if old.size == new.size {
            return Ok(old.root == new.root);
        }
        let (sizes, mut refusals) = (TreeSizes { old: old.size, new: new.size }, Vec::new());
        for Report { address, .. } in reports {
            match self.client.audit_at::<AuditBytes>(address.clone(), Kind::Consistency(sizes)).await {
                Ok(proof) if is_consistent(old.tree(), new.tree(), proof.bytes.as_chunks().0) => return Ok(true),
                Ok(_) => {}
                Err(error) => refusals.push(error),
            }
        }
        if refusals.len() == reports.len() { Err(refusals.remove(0).into()) } else { Ok(false) }
    }

    fn accept(&mut self, newest: &Checkpoint, signers: &[u64]) -> Result<(), Failure> {
        if newest.size == self.printed_size {
            return Ok(());
        }
        if let Some(path) = &self.arguments.checkpoint {
            proof_files::write(proof_files::create(path)?, path, newest)?;
        }
        let (size, root) = (newest.size, hex::encode(newest.root));
        let earlier: Vec<u64> = self.known.iter().map(|(_, old)| old.size).collect();
        let continued = if earlier.is_empty() { String::new() } else { format!("; it continues {}", nodes(&earlier)) };
        let line = format!("checkpoint of size {size}, signed by {}{continued}", nodes(signers));
        let object =
            json!({ "kind": "checkpoint", "size": size, "root": root, "signers": signers, "continues": earlier });
        (self.known, self.printed_size) = (vec![("the last checkpoint".to_owned(), newest.clone())], size);
        print_result(self.globals, line, &object)
    }

    fn save_checkpoints<'c>(&self, checkpoints: impl Iterator<Item = &'c Checkpoint>) -> String {
        let save = |it: &Checkpoint| self.save(&format!("checkpoint-{}-{}", it.size, hex::encode(&it.root[..4])), it);
        checkpoints.map(save).collect::<Vec<_>>().join(", ")
    }

    /// Saves evidence, and returns a message that says where it is. Evidence that cannot be saved
    /// is printed to the terminal.
    fn save(&self, name: &str, evidence: &impl Display) -> String {
        let directory = self.arguments.evidence.clone().unwrap_or_else(|| ".".into());
        let path = directory.join(format!("{name}.txt"));
        let _made = std::fs::create_dir_all(&directory);
        match proof_files::create(&path).and_then(|file| proof_files::write(file, &path, evidence)) {
            Ok(()) => format!("saved {}", path.display()),
            Err(failure) => {
                print_stderr(&evidence.to_string());
                format!("the evidence is printed above because it could not be saved: {}", failure.cause)
            }
        }
    }
}

fn elections(reports: &[Report]) -> impl Iterator<Item = Election> {
    // Honest nodes all report the same elections, so remove the duplicates.
    let distinct: BTreeSet<_> = reports.iter().flat_map(|it| &it.report.elections).collect();
    distinct.into_iter().filter_map(|bytes| Election::from_bytes(bytes.clone()))
}

fn finding(cause: String) -> Failure {
    Failure::new(Code::Corruption, cause).with_next(NEXT_STEP)
}

/// Returns whether any node has confirmed with a leader that it is up to date.
fn is_current(reports: &[Report]) -> bool {
    reports.iter().any(|it| it.report.current)
}

/// Returns `failure` only if a node is up to date. Otherwise, missing data is not evidence of a
/// fault.
fn unless_behind(reports: &[Report], failure: Failure) -> Failure {
    if is_current(reports) { failure } else { behind() }
}

fn behind() -> Failure {
    Failure::new(Code::Unavailable, "the nodes that respond have no leader, and their logs are too far behind to audit")
        .with_next("raftkv-cli status")
}
