//! Reads the log from whichever member responds.

use crate::commands::backup::destination::wait;
use anyhow::anyhow;
use client::{Client, Error};
use protocol::proto::operations::request::Kind;
use protocol::proto::operations::{BackupTrouble, Empty, LogPart, LogPlace, LogRequest};
use std::collections::VecDeque;
use std::time::{Duration, Instant};

/// How often the addresses of the members are read again.
const MEMBERS_INTERVAL: Duration = Duration::from_secs(60);
const REPORT_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Clone)]
pub(super) struct Feed {
    client: Client,
    /// The first address is the one that has last responded.
    addresses: VecDeque<String>,
    listed_at: Option<Instant>,
}

impl Feed {
    pub(super) fn new(client: Client) -> Feed {
        Feed { addresses: client.configured_endpoints().into(), client, listed_at: None }
    }

    pub(super) fn client(&self) -> &Client {
        &self.client
    }

    /// Returns the addresses of all members, beginning with one that works.
    pub(super) fn addresses(&self) -> Vec<String> {
        self.addresses.clone().into()
    }

    /// Returns the present end of the log. The node keeps the later entries for this backup, unless its ID is zero.
    pub(super) fn end(&mut self, backup: u64) -> anyhow::Result<LogPart> {
        self.ask(LogRequest { backup, after: None })?.ok_or_else(|| anyhow!("no node can tell where its log ends"))
    }

    /// Returns the next entries, or `None` if the log of no reachable member continues at that place.
    pub(super) fn after(&mut self, backup: u64, place: LogPlace) -> anyhow::Result<Option<LogPart>> {
        self.ask(LogRequest { backup, after: Some(place) })
    }

    /// Tells the node that a backup needs no more entries. Other nodes notice that after a while.
    pub(super) fn release(&self, backup: u64) {
        let request = LogRequest { backup, after: Some(LogPlace { index: u64::MAX, term: 0, hash: None }) };
        let _released = wait(self.client.operate::<LogPart>(&self.addresses[0], Kind::Log(request)));
    }

    /// Lets the verdict show how recent the backup is. The backup does not depend on that.
    pub(super) fn report_stored(&self, through_ms: u64) {
        self.report(&self.addresses[0], Kind::ChangesStored(through_ms));
    }

    /// Lets the verdict show what is wrong with the backup.
    pub(super) fn report_trouble(&self, trouble: BackupTrouble) {
        self.addresses.iter().any(|address| self.report(address, Kind::BackupTrouble(trouble)));
    }

    fn report(&self, address: &str, kind: Kind) -> bool {
        let report = self.client.operate::<Empty>(address, kind);
        matches!(wait(async { tokio::time::timeout(REPORT_TIMEOUT, report).await }), Ok(Ok(_)))
    }

    fn ask(&mut self, request: LogRequest) -> anyhow::Result<Option<LogPart>> {
        let mut outcome = None;
        for _ in 0..self.addresses.len() {
            match wait(self.client.operate::<LogPart>(&self.addresses[0], Kind::Log(request))) {
                Ok(part) if part.end.is_some() => {
                    self.list_members();
                    return Ok(Some(part));
                }
                Ok(_) => outcome = Some(Ok(None)),
                // A temporary failure of one member outweighs the refusal of another, which may be too old.
                Err(error @ (Error::Unavailable { .. } | Error::TimedOut { .. }))
                    if !matches!(outcome, Some(Ok(_))) =>
                {
                    outcome = Some(Err(error));
                }
                Err(error) => outcome = outcome.or(Some(Err(error))),
            }
            self.addresses.rotate_left(1);
        }
        Ok(outcome.expect("a client has at least one endpoint")?)
    }

    fn list_members(&mut self) {
        if self.listed_at.is_some_and(|at| at.elapsed() < MEMBERS_INTERVAL) {
            return;
        }
        let Ok(status) = wait(self.client.status_at(&self.addresses[0])) else { return };
        self.listed_at = Some(Instant::now());
        self.addresses.truncate(1);
        let members = status.members.into_iter().filter(|member| member.id != status.node);
        for address in members.map(|member| member.client_address).chain(self.client.configured_endpoints()) {
            if !self.addresses.contains(&address) {
                self.addresses.push_back(address);
            }
        }
    }
}
