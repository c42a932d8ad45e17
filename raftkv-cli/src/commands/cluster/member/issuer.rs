//! Keeps the issuing certificate in the cluster when a member leaves.
//!
//! A new voter copies the issuer from another voter shortly after its promotion. Without an issuer, a cluster
//! can neither renew its certificates nor accept a token.

use crate::output::print_stderr;
use client::{Client, Member};
use futures_util::stream::{FuturesUnordered, StreamExt};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// Members are often removed because they are down, so this is shorter than the client's timeout.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Waits until another voter has the issuer of the member that is about to be removed. The member may be
/// faulty, so its removal is never refused.
pub(super) async fn wait_for_copy(client: &Client, leaving: u64) {
    let members = client.member_list().await.unwrap_or_default();
    let Some(leaving) = members.iter().find(|member| member.id == leaving) else { return };
    let deadline = Instant::now() + client.timeout();
    while is_only_holder(client, leaving, &members).await {
        if Instant::now() >= deadline {
            return print_stderr(&format!(
                "warning: no other voter has copied the issuing certificate of {}; without it, tokens and automatic \
                 renewals work only after `raftkv-cli cert renew --ca DIR`",
                leaving.name
            ));
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Whether the member has an issuer that other voters could copy, and none of them has yet.
async fn is_only_holder(client: &Client, leaving: &Member, members: &[Member]) -> bool {
    let staying = members.iter().filter(|member| member.id != leaving.id && member.kind == "voter");
    let mut responses: FuturesUnordered<_> = staying.map(|member| has_issuer(client, member)).collect();
    let mut is_needed = false;
    while let Some(response) = responses.next().await {
        if response == Some(true) {
            return false;
        }
        is_needed |= response.is_some();
    }
    is_needed && has_issuer(client, leaving).await == Some(true)
}

async fn has_issuer(client: &Client, member: &Member) -> Option<bool> {
    let status = timeout(RESPONSE_TIMEOUT, client.certificates_at(&member.client_address)).await.ok()?.ok()?;
    Some(status.certificates.iter().any(|certificate| certificate.name == "issuer"))
}
