//! Keeps automatic compaction away from a revision while a command reads it (`docs/decisions/0043-holds.md`).

use client::{Client, Error, Range};
use protocol::proto::operations::request::Kind;
use protocol::proto::operations::{Empty, HoldRequest};
use std::time::Duration;
use tokio::task::JoinSet;
use xxhash_rust::xxh3::xxh3_64;

/// The hold of a rollback outlasts a failure, so that the operator can fix its cause and repeat the command.
const ROLLBACK_TTL_MS: u64 = 3_600_000;
const READ_TTL_MS: u64 = 600_000;
const RENEWAL_INTERVAL: Duration = Duration::from_secs(60);

/// A hold that is renewed until it is dropped. It then expires, unless it was released.
pub(crate) struct Hold {
    client: Client,
    request: HoldRequest,
    renewal: JoinSet<()>,
}

impl Hold {
    /// A repeated rollback has the same ID, so it releases the hold of the failed attempt too. Until the operator has
    /// confirmed it, a rollback has another ID, because its weaker hold must not replace that hold.
    pub(crate) async fn for_rollback(
        client: &Client,
        range: &Range,
        revision: u64,
        is_firm: bool,
    ) -> Result<Hold, Error> {
        let id = xxh3_64(&[&range.start, range.end.as_deref().unwrap_or_default()].concat()) << 1 | u64::from(is_firm);
        let range = Some(range.clone().into_wire());
        Hold::take(client, HoldRequest { range, revision, id, ttl_ms: ROLLBACK_TTL_MS, is_firm }).await
    }

    /// Runs a read under a hold. The read also runs if the cluster grants none, and then fails if a compaction passes it.
    pub(crate) async fn during<T>(client: &Client, range: Range, revision: u64, read: impl Future<Output = T>) -> T {
        let request = HoldRequest {
            range: Some(range.into_wire()),
            revision,
            id: rand::random(),
            ttl_ms: READ_TTL_MS,
            is_firm: false,
        };
        let hold = Hold::take(client, request).await;
        let outcome = read.await;
        if let Ok(hold) = hold {
            hold.release().await;
        }
        outcome
    }

    pub(crate) fn is_firm(&self) -> bool {
        self.request.is_firm
    }

    pub(crate) async fn release(mut self) {
        self.renewal.shutdown().await;
        let unconfirmed = self.request.is_firm.then_some(self.request.id & !1);
        for id in std::iter::once(self.request.id).chain(unconfirmed) {
            // The hold expires if this fails.
            let _released = send(&self.client, HoldRequest { id, ttl_ms: 0, ..self.request.clone() }).await;
        }
    }

    async fn take(client: &Client, request: HoldRequest) -> Result<Hold, Error> {
        send(client, request.clone()).await?;
        let mut renewal = JoinSet::new();
        renewal.spawn(renew(client.clone(), request.clone()));
        Ok(Hold { client: client.clone(), request, renewal })
    }
}

async fn renew(client: Client, request: HoldRequest) {
    loop {
        tokio::time::sleep(RENEWAL_INTERVAL).await;
        // Several more attempts follow before the hold expires.
        let _renewed = send(&client, request.clone()).await;
    }
}

async fn send(client: &Client, request: HoldRequest) -> Result<Empty, Error> {
    client.operate_at_leader(&Kind::Hold(request)).await
}
