//! Auditing: the leader's steps, and an administrator who switches it on and off and requests receipts.

use crate::check::audit::check_receipt;
use crate::world::node::index_of;
use crate::world::node::tasks::TaskNode;
use crate::world::{Phase, World};
use bytes::Bytes;
use futures_util::future::join3;
use prost::Message;
use protocol::proto::admin::audit_request::Kind;
use protocol::proto::admin::{Attest, AuditRequest};
use protocol::proto::client::ErrorCode;
use raft::LogIndex;
use replica::gate::{Caller, Intent, Operation};
use replica::maintenance::audit::{self, Auditor, OwnKey};
use replica::serving::access::Permissions;
use replica::serving::refusal::Refusal;
use replica::serving::runtime::Runtime;
use std::sync::Arc;
use std::time::Duration;
use storage::state::AuditSettings;

const POLL_INTERVAL: Duration = Duration::from_millis(10);

impl Auditor for TaskNode {
    type Node = TaskNode;

    fn node(&self) -> &TaskNode {
        self
    }

    fn key(&self) -> &Arc<OwnKey> {
        &self.host().key
    }

    async fn applied(&self, index: LogIndex) {
        while self.host().state.published().applied.index < index {
            self.host().sleep(POLL_INTERVAL).await;
        }
    }

    fn is_full(&self) -> impl Future<Output = bool> + Send {
        self.host().ask_world(|world, _| world.is_over_quota)
    }
}

impl TaskNode {
    pub(super) async fn sign(&self, request: AuditRequest) -> Result<Vec<u8>, Refusal> {
        Ok(match request.kind {
            Some(Kind::PublicKey(_)) => audit::public_key(self).await?.encode_to_vec(),
            Some(Kind::Cosign(request)) => audit::cosign(self, request).await?.encode_to_vec(),
            Some(Kind::Endorse(request)) => audit::endorse(self, request).await?.encode_to_vec(),
            other => unreachable!("no task sends {other:?}"),
        })
    }

    async fn switch_auditing(self, interval_ms: Option<u64>) -> Result<(), Refusal> {
        self.gate().enter(Caller::local(), Intent::Route(Operation::EnableAudit)).await?;
        audit::set_auditing(&self, interval_ms, Bytes::from_static(b"a simulated secret")).await
    }

    async fn request_receipt(self, key: Bytes, revision: u64) -> Result<(), Refusal> {
        let request = Attest { key: key.clone(), revision: Some(revision) };
        let attested = audit::attest(&self, Permissions::of_node(), request).await;
        // A follower may have applied this revision before the leader has.
        let is_unknown = attested.as_ref().is_err_and(|refusal| refusal.code() == ErrorCode::FutureRevision);
        assert!(!is_unknown, "a receipt is refused because the leader lacks revision {revision}, which was applied");
        let Some(pending) = attested? else { return Ok(()) };
        let receipt = audit::receipt(&self, pending).await?;
        self.host().in_world(move |world, _| {
            check_receipt(&world.checks.reader(), world.checks.model(), &key, revision, &receipt);
            world.counters.count("audit: a receipt was verified");
        });
        Ok(())
    }
}

impl World {
    /// Starts one round of the leader's steps. Any of them may be refused, and the next round tries again.
    pub(super) fn lead_auditing(&mut self, node: usize) {
        if !self.settings.audits {
            return;
        }
        self.spawn(node, |this| async move {
            if let Ok(Some(known)) = audit::settings(&this).await {
                let steps =
                    join3(audit::checkpoint(&this), audit::commit_keys(&this, &known), audit::endorse_key_sets(&this));
                drop(steps.await);
            }
        });
        if self.phase != Phase::Faulty {
            return;
        }
        let is_on = self.auditing().is_some();
        if self.random.chance(if is_on { 20 } else { 500 }) {
            self.spawn(node, |this| async move { drop(this.switch_auditing((!is_on).then_some(1_000)).await) });
        }
        // A migration copies keys without their earlier revisions.
        if is_on && !self.settings.migrates && self.random.chance(300) {
            let key = Bytes::from(format!("k{:02}", self.random.below(self.settings.keys)));
            let revision = self.checks.model().revision().saturating_sub(self.random.below(5)).max(1);
            self.spawn(node, |this| async move { drop(this.request_receipt(key, revision).await) });
        }
    }

    fn auditing(&self) -> Option<AuditSettings> {
        AuditSettings::of(self.checks.membership()).filter(AuditSettings::is_on)
    }

    /// Returns the size of a tree that covers all entries so far, or zero if auditing is off.
    pub(crate) fn tree_size_due(&self) -> u64 {
        let reader = self.checks.reader();
        let log = reader.audit_log().ok().flatten().filter(|_| self.auditing().is_some());
        log.map_or(0, |log| log.sealed() + u64::from(log.has_news()))
    }

    /// Whether each member's key is committed, and a checkpoint covers the entries from before all faults ended.
    pub(crate) fn is_audit_complete(&self) -> bool {
        let Some(settings) = self.auditing() else { return true };
        let has_keys = self.checks.membership().members().all(|id| {
            let process = self.nodes[index_of(id)].process.as_ref();
            let own = process.and_then(|process| Some(process.service.host().key.existing()?.public_key()));
            own.is_some() && settings.key_of(id) == own.as_ref()
        });
        let reader = self.checks.reader();
        let log = reader.audit_log().ok().flatten().expect("auditing is on");
        has_keys && log.signed() >= self.checkpoint_due
    }
}
