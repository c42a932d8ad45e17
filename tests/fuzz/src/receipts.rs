//! Receipts, and the files with which they are verified.

use proof::{Attestation, Checkpoint, DoubleVote, Receipt, SignedVote, Trust};
use std::fmt::{Debug, Display};
use std::str::FromStr;
use std::sync::LazyLock;

const KEYS: &str = include_str!("../../../crates/proof/tests/released/cluster.keys");
const RECEIPT: &str = include_str!("../../../crates/proof/tests/released/color.receipt");
const DOUBLE_VOTE: &str = include_str!("../../../crates/proof/tests/released/double-vote.txt");

/// The sample's keys, its receipt, and the only statement that they have signed.
static GENUINE: LazyLock<(Trust, Receipt, Attestation)> = LazyLock::new(|| {
    let (trust, receipt): (Trust, Receipt) =
        (KEYS.parse().expect("a valid sample"), RECEIPT.parse().expect("a valid sample"));
    let (attestation, _) = receipt.verify(&trust).expect("the sample is genuine");
    (trust, receipt, attestation)
});

/// Checks that each text can be printed and parsed again, and that an altered receipt never proves
/// a different statement than the genuine receipt.
pub fn check(input: &[u8]) {
    let (trust, genuine, attestation) = &*GENUINE;
    let text = String::from_utf8_lossy(input);
    if let Some(receipt) = parse::<Receipt>(&text) {
        // A leaf is parsed only after its signatures are verified, which no altered input achieves.
        let _attested = Attestation::in_leaf(&receipt.leaf);
        assert!(
            receipt.verify(trust).ok().is_none_or(|(proven, _)| proven == *attestation),
            "a forged receipt is accepted"
        );
    }
    if let Some(keys) = parse::<Trust>(&text) {
        let _verified_or_refused = genuine.verify(&keys);
    }
    if let Some(votes) = parse::<DoubleVote>(&text) {
        let _verified_or_refused = votes.verify(trust);
    }
    parse::<Checkpoint>(&text);
    parse::<SignedVote>(&text);
    let _attested = Attestation::in_leaf(input);
    if let Some(vote) = SignedVote::decode(input) {
        assert_eq!(SignedVote::decode(&vote.encode()), Some(vote));
    }
}

fn parse<T: FromStr<Err: Debug> + Display>(text: &str) -> Option<T> {
    let parsed: T = text.parse().ok()?;
    let printed = parsed.to_string();
    assert_eq!(printed.parse::<T>().expect("what was printed can be parsed").to_string(), printed);
    Some(parsed)
}

/// Returns each kind of file, and a leaf.
#[must_use]
pub fn samples() -> Vec<Vec<u8>> {
    vec![KEYS.into(), RECEIPT.into(), DOUBLE_VOTE.into(), GENUINE.1.leaf.clone()]
}
