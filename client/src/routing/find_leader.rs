//! Finds the new leader while a request waits for the old leader.
//!
//! A request that waits for a dead node, or for a backoff to end, would not notice that the other
//! nodes have elected a leader. Once a request has waited for [`FIND_LEADER_AFTER`], the client
//! therefore also asks all other nodes who the leader is. These nodes delay their responses until
//! there is a new leader, so the request continues right after the election, however long its own
//! timeout is. A busy node responds immediately, and the client polls it every
//! [`ASK_INTERVAL`].
//!
//! A node counts as the leader only if the node itself reports that it is the leader. Other nodes
//! may name a leader that has died, whereas a node that responds is known to be reachable.
//!
//! Only one request per client searches at a time, and the other requests use its result.

use crate::client::Client;
use crate::routing::directory::Address;
use crate::routing::policy::FIND_LEADER_AFTER;
use protocol::proto::client as wire;
use protocol::{CallError, Request, Response};
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use transport::after;

/// How long a node may delay its response.
const DELAY_MAX: Duration = Duration::from_secs(1);
/// The timeout for connecting, and for a response in addition to its allowed delay.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
/// The minimum interval between two requests to the same node.
const ASK_INTERVAL: Duration = Duration::from_millis(100);

/// The last leader that was found, and when. The request that searches holds the lock.
pub(crate) type LastFound = tokio::sync::Mutex<Option<(Instant, Address)>>;

impl Client {
    /// Waits until a node reports that it is the leader. Skips the node at `except`, which the
    /// caller is already waiting for.
    pub(crate) async fn find_leader(&self, except: Option<&Address>) -> Address {
        let since = Instant::now();
        sleep(FIND_LEADER_AFTER).await;
        let mut last = self.last_found().lock().await;
        if let Some((at, leader)) = &*last
            && *at >= since
            && Some(leader) != except
        {
            return leader.clone();
        }
        // This future is boxed, because it would otherwise enlarge the future of every request.
        let leader = Box::pin(self.poll_all_nodes(except)).await;
        tracing::debug!(endpoint = %leader, "found the leader while a request was waiting");
        *last = Some((Instant::now(), leader.clone()));
        leader
    }

    async fn poll_all_nodes(&self, except: Option<&Address>) -> Address {
        let mut asked: Vec<Address> = except.into_iter().cloned().collect();
        let mut asking = JoinSet::new();
        loop {
            // Responses can name members that were not known before.
            let new: Vec<Address> = self.directory().all().filter(|known| !asked.contains(known)).cloned().collect();
            for address in new {
                asking.spawn(poll_until_leader(self.clone(), address.clone()));
                asked.push(address);
            }
            if asking.is_empty() {
                sleep(ASK_INTERVAL).await;
            } else if let Ok(Some(Ok(leader))) = timeout(ASK_INTERVAL, asking.join_next()).await {
                return leader;
            }
        }
    }

    /// Returns a node's status once it knows the leader of a term after `term`, or after
    /// [`DELAY_MAX`].
    async fn status_after(&self, address: &Address, term: u64) -> Option<wire::StatusReply> {
        let endpoint = self.endpoint(address);
        let connected = self.connection_to(&endpoint, RESPONSE_TIMEOUT).await.ok()?;
        let wait_ms = u64::try_from(DELAY_MAX.as_millis()).expect("DELAY_MAX in milliseconds fits in a u64");
        let request = Request::Status(wire::StatusRequest { wait_ms, term });
        match connected.connection.call(request, None, after(DELAY_MAX + RESPONSE_TIMEOUT)).await {
            Ok(Response::Status(status)) => Some(status),
            Ok(_) | Err(CallError::TooLarge { .. }) => None,
            Err(CallError::NotSent { .. } | CallError::OutcomeUnknown { .. } | CallError::NoAnswer { .. }) => {
                endpoint.discard(&connected);
                None
            }
        }
    }
}

/// Polls one node until it is the leader.
async fn poll_until_leader(client: Client, address: Address) -> Address {
    let mut term = 0;
    loop {
        let next = Instant::now() + ASK_INTERVAL;
        if let Some(status) = client.status_after(&address, term).await
            && status.leader != 0
        {
            if status.leader == status.node {
                return address;
            }
            term = status.term;
            client.learn(status.members.iter().map(|member| member.client_address.as_str()));
        }
        sleep_until(next).await;
    }
}
