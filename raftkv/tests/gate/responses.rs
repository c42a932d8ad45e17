//! "Rejected" means that nothing happened.

use super::post;
use crate::common::https::{http2, url};
use crate::common::{Cluster, DEADLINE};
use replica::consensus::driver::WriteRefusal;
use serde_json::json;
use std::collections::BTreeSet;
use tokio::time::timeout;

/// The lengths of values in base64.
const LARGE: usize = 96_000;
const MEDIUM: usize = 6_000;
const SMALL: usize = 4;

#[tokio::test(flavor = "multi_thread")]
async fn an_applied_write_is_not_reported_as_rejected_while_the_response_budget_is_full() {
    let mut cluster = Cluster::provision(1);
    cluster.nodes[0].set("resources", "memory_mib", 128);
    cluster.start_all().await;
    let node = &cluster.nodes[0];
    let client = cluster.client();
    let mut connection = http2(&cluster, node).await;
    let mut unread = Vec::new();
    let mut outcomes = BTreeSet::new();
    // Each size fills the part of the budget that was too small for the previous size.
    for (length, writes_max) in [(LARGE, 1000), (MEDIUM, 50), (SMALL, 50)] {
        let mut revision = client.put(("k", vec![0; length / 4 * 3])).await.unwrap().revision;
        let put = json!({ "key": "aw==", "value": "A".repeat(length), "prev_kv": true }).to_string();
        for _ in 0..writes_max {
            let sent = connection.send_request(post(&url(node, "/v3/kv/put"), &put));
            let response = timeout(DEADLINE, sent).await.unwrap().unwrap();
            let status = response.status().as_u16();
            unread.push(response);
            let before = std::mem::replace(&mut revision, client.get("absent").await.unwrap().revision);
            if status != 200 {
                outcomes.insert((length, status, revision > before));
                break;
            }
        }
    }
    assert!(outcomes.iter().any(|(length, ..)| *length == LARGE), "the budget was never full");
    outcomes.retain(|outcome| !matches!(outcome, (LARGE | MEDIUM, 504, _) | (_, 503, false)));
    assert!(outcomes.is_empty(), "the length, the status, and whether the write was applied: {outcomes:?}");
}

/// A control request reports this refusal with the code `UNAVAILABLE`, so its first words are part of the protocol.
#[test]
fn clients_can_recognize_the_unknown_outcome_of_a_control_request() {
    assert!(WriteRefusal::OutcomeUnknown.to_string().starts_with("the outcome is unknown: "));
}
