//! Tests receipts, keys and votes: each kind of invalid input is reported with its own error.

use prost::Message;
use raftkv_proof::tree::{BLOCK_LEAVES, Frontier};
use raftkv_proof::{
    Attestation, Certificate, Checkpoint, Cosignature, DoubleVote, Election, Endorsement, EntryKind, KeySet,
    LeafWriter, MemberKey, MemberSignature, ProofError, Receipt, SignedVote, Signer, SigningKey, Trust, Vote,
    VoteCollector,
};

const CLUSTER: &str = "north";

fn key(node: u64) -> SigningKey {
    SigningKey::from_seed(&[node as u8; 32])
}

fn key_set(since: u64, voters: &[u64]) -> KeySet {
    let voters = voters.iter().map(|node| MemberKey { node: *node, key: key(*node).public_key() }).collect();
    KeySet { since, voters, revision: 7, term: 5 }
}

fn trust(voters: &[u64]) -> Trust {
    Trust::new(CLUSTER, key_set(0, voters))
}

fn receipt_of(attestation: &Attestation, signers: &[u64]) -> Receipt {
    let (leaves, mut tree) = (LeafWriter::new(b"secret"), Frontier::default());
    tree.append(&leaves.entry(8, 2, EntryKind::Command, b"another write"), |_, _| {});
    let (leaf, index, path) = (leaves.attestation(9, 2, attestation), tree.size(), tree.path_of_last_in_block());
    tree.append(&leaf, |_, _| {});
    tree.pad(|_, _| {});
    let mut checkpoint =
        Checkpoint { cluster: CLUSTER.to_owned(), size: tree.size(), root: tree.hashes()[0], signatures: Vec::new() };
    for node in signers {
        checkpoint.signatures.push(checkpoint.cosign(Signer { node: *node, time: Some(1_800_000_000) }, &key(*node)));
    }
    Receipt { leaf, index, path, checkpoint }
}

fn green() -> Attestation {
    Attestation::new("color".into(), 7, b"green")
}

fn receipt(signers: &[u64]) -> Receipt {
    receipt_of(&green(), signers)
}

fn verify(text: &str, trust: &Trust) -> Result<Attestation, ProofError> {
    Ok(text.parse::<Receipt>()?.verify(trust)?.0)
}

fn vote(voter: u64, candidate: u64, term: u64) -> Vote {
    let (cluster, voters) = (CLUSTER.to_owned(), vec![1, 2, 3]);
    Vote { cluster, voters, voters_outgoing: Vec::new(), term, candidate, last_term: 4, last_index: 40, voter }
}

fn signed(vote: Vote) -> SignedVote {
    let key = key(vote.voter);
    SignedVote::new(vote, &key)
}

#[test]
fn a_receipt_proves_its_write_and_no_other() {
    let (attestation, signers) = receipt(&[1, 3]).verify(&trust(&[1, 2, 3])).unwrap();
    assert_eq!(attestation, green());
    assert!(attestation.has_value(b"green") && !attestation.has_value(b"red"));
    assert_eq!(signers, [1, 3].map(|node| Signer { node, time: Some(1_800_000_000) }));
}

/// A cluster of version 0.1.1 wrote these files. Every later version must be able to verify them.
#[test]
fn released_files_verify() {
    let trust: Trust = include_str!("released/cluster.keys").parse().unwrap();
    let attestation = verify(include_str!("released/color.receipt"), &trust);
    assert_eq!(attestation, Ok(Attestation::new("color".into(), 3, b"green")));
    assert_eq!(include_str!("released/double-vote.txt").parse::<DoubleVote>().unwrap().verify(&trust), Ok(()));
}

#[test]
fn no_changed_bit_of_a_receipt_goes_unnoticed() {
    let (text, trust) = (receipt(&[1]).to_string(), trust(&[1]));
    assert_eq!(verify(&text, &trust), Ok(green()));
    // In the middle of the signature, it is enough to flip one bit of each byte.
    let middle = text.len() - 3200..text.len() - 8;
    for place in 0..text.len() {
        for bit in (0..8).filter(|bit| !middle.contains(&place) || *bit == place % 8) {
            let mut bytes = text.clone().into_bytes();
            bytes[place] ^= 1 << bit;
            assert!(verify(&String::from_utf8_lossy(&bytes), &trust).is_err(), "bit {bit} of byte {place}");
        }
    }
    assert!((0..text.len() - 1).filter_map(|length| text.get(..length)).all(|cut| verify(cut, &trust).is_err()));
}

#[test]
fn each_wrong_receipt_is_named() {
    let trusted = trust(&[1, 2, 3]);
    let error = |receipt: Receipt| receipt.verify(&trusted).unwrap_err();
    assert_eq!(error(receipt(&[2])), ProofError::TooFewSignatures { found: 1, needed: 2 });
    assert_eq!(error(receipt(&[2, 2])), ProofError::RepeatedSignature { node: 2 });
    assert_eq!(error(receipt(&[1, 4, 5])), ProofError::UnknownMembership { signer: "raftkv/north/node/5".to_owned() });
    assert_eq!(error(Receipt { index: 0, ..receipt(&[1, 2]) }), ProofError::NotIncluded);
    let red = receipt_of(&Attestation::new("color".into(), 7, b"red"), &[]);
    assert_eq!(error(Receipt { leaf: red.leaf.clone(), ..receipt(&[1, 2]) }), ProofError::NotIncluded);
    let checkpoint = Checkpoint { signatures: receipt(&[1, 2]).checkpoint.signatures, ..red.checkpoint.clone() };
    assert_eq!(error(Receipt { checkpoint, ..red }), ProofError::BadSignature { node: 1 });
    assert_eq!(
        receipt(&[1, 2]).verify(&Trust::new("south", key_set(0, &[1, 2, 3]))),
        Err(ProofError::OtherCluster { found: "north".to_owned(), trusted: "south".to_owned() })
    );
    assert!(matches!(verify(&trusted.to_string(), &trusted), Err(ProofError::OtherKind { what: "a receipt", .. })));
}

#[test]
fn signatures_of_witnesses_are_ignored() {
    let mut receipt = receipt(&[1, 2]);
    receipt.checkpoint.signatures.insert(0, Cosignature { name: "witness.example".to_owned(), bytes: "x".into() });
    assert_eq!(verify(&receipt.to_string(), &trust(&[1, 2, 3])), Ok(green()));
}

#[test]
fn only_the_voters_of_that_time_can_sign() {
    let with_change_at = |since| {
        let mut trust = trust(&[1, 2, 3]);
        trust.extend_unchecked(key_set(since, &[4, 5, 6]));
        [[1, 2], [4, 5]].map(|signers| receipt(&signers).verify(&trust).is_ok())
    };
    assert_eq!(with_change_at(BLOCK_LEAVES), [true, false]);
    assert_eq!(with_change_at(BLOCK_LEAVES - 1), [false, true]);
}

#[test]
fn former_voters_prove_no_later_write_or_election() {
    let mut trust = trust(&[1]);
    trust.extend_unchecked(key_set(BLOCK_LEAVES, &[2, 3, 4]));
    let later = receipt_of(&Attestation::new("color".into(), 8, b"red"), &[1]);
    assert_eq!(later.verify(&trust), Err(ProofError::FormerVoters { revision: 8, until: 7 }));
    let leader_in = |term| {
        let certificate = Certificate { votes: vec![signed(vote(1, 1, term)).encode()] }.encode_to_vec().into();
        Election { term, last_term: 4, last_index: 40, tree_size: 1, certificate }.tally(&trust).leader
    };
    assert_eq!([leader_in(5), leader_in(6)], [Some(1), None]);
}

#[test]
fn trust_passes_on_with_half_of_the_voters() {
    let (mut trust, next) = (trust(&[1, 2, 3]), key_set(9, &[1, 2, 4]));
    let by = |nodes: &[u64]| {
        let sign = |node: &u64| MemberSignature {
            node: *node,
            signature: key_set(0, &[1, 2, 3]).endorse(CLUSTER, &next, &key(*node)),
        };
        Endorsement { signatures: nodes.iter().map(sign).collect() }
    };
    assert_eq!(trust.extend(next.clone(), &by(&[1, 1, 4])), Err(ProofError::Unendorsed { found: 1, needed: 2 }));
    assert_eq!(trust.extend(key_set(9, &[7]), &by(&[1, 2])), Err(ProofError::Unendorsed { found: 0, needed: 2 }));
    assert_eq!(trust.extend(next.clone(), &by(&[1, 2])), Ok(()));
    assert_eq!(trust.sets().len(), 2);
}

#[test]
fn a_file_of_keys_reads_back_unless_it_is_damaged() {
    let (mut trust, mut next) = (trust(&[1, 2, 3]), key_set(9, &[1, 2, 4]));
    next.voters[2].key.clear();
    trust.extend_unchecked(next);
    let text = trust.to_string();
    assert_eq!(text.parse(), Ok(trust));
    let lines: Vec<&str> = text.lines().collect();
    let malformed = |line| Err(ProofError::Malformed { line, expected: "the next voter's key" });
    assert_eq!(lines[..5].join("\n").parse::<Trust>(), malformed(6));
    assert_eq!(text.replace(lines[5], lines[4]).parse::<Trust>(), malformed(6));
    assert_eq!(text.replacen("node/3+", "node/4+", 1).parse::<Trust>(), malformed(7));
}

#[test]
fn files_read_the_same_however_they_were_saved() {
    let (receipt, trust) = (receipt(&[1, 2]), trust(&[1, 2, 3]));
    let forms: [fn(&str) -> String; 6] = [
        |text| text.replace('\n', "\r\n"),
        |text| text.replace('\n', "\r"),
        |text| text.replace('\n', " \n\n\t"),
        |text| text.trim_end().to_owned(),
        |text| format!("\u{feff}{text}"),
        |text| format!("For the auditors\n\n{text}# the end\n"),
    ];
    for form in forms {
        assert_eq!(form(&receipt.to_string()).parse().as_ref(), Ok(&receipt));
        assert_eq!(form(&receipt.checkpoint.to_string()).parse().as_ref(), Ok(&receipt.checkpoint));
        assert_eq!(form(&trust.to_string()).parse().as_ref(), Ok(&trust));
    }
}

#[test]
fn the_largest_usual_receipt_has_at_most_32_kib() {
    let mut receipt = receipt_of(&Attestation::new(vec![b'k'; 4096].into(), u64::MAX, b""), &[1, 2, 3, 4]);
    receipt.path.resize(64, [0; 32]);
    assert!(receipt.to_string().len() <= 32 << 10, "{} bytes", receipt.to_string().len());
}

#[test]
fn a_certificate_counts_each_valid_vote_once() {
    let voters = |votes: &[SignedVote]| {
        let certificate = Certificate { votes: votes.iter().map(SignedVote::encode).collect() }.encode_to_vec().into();
        let election = Election { term: 5, last_term: 4, last_index: 40, tree_size: 1, certificate };
        let tally = election.tally(&trust(&[1, 2, 3]));
        assert_eq!(tally.needed, 2);
        tally.voters
    };
    assert_eq!(voters(&[signed(vote(3, 1, 5)), signed(vote(1, 1, 5))]), [1, 3]);
    for wrong in [
        signed(vote(1, 1, 5)),
        signed(vote(2, 2, 5)),
        signed(vote(2, 1, 4)),
        signed(vote(4, 1, 5)),
        signed(Vote { last_index: 39, ..vote(2, 1, 5) }),
        signed(Vote { cluster: "south".to_owned(), ..vote(2, 1, 5) }),
        SignedVote::new(vote(2, 1, 5), &key(1)),
    ] {
        assert_eq!(voters(&[signed(vote(1, 1, 5)), wrong.clone()]).len(), 1, "{:?}", wrong.vote());
    }
}

#[test]
fn only_two_candidates_in_one_term_convict_a_voter() {
    let (trust, mut collector, first) = (trust(&[1, 2, 3]), VoteCollector::default(), signed(vote(3, 1, 5)));
    assert_eq!(collector.add(first.clone(), &trust), None);
    for innocent in [
        signed(vote(3, 1, 5)),
        signed(vote(3, 2, 6)),
        signed(vote(2, 2, 5)),
        signed(Vote { cluster: "south".to_owned(), ..vote(3, 2, 5) }),
        SignedVote::new(vote(3, 2, 5), &key(2)),
    ] {
        assert!(DoubleVote([first.clone(), innocent.clone()]).verify(&trust).is_err());
        assert_eq!(collector.add(innocent, &trust), None);
    }
    // A flood of votes from another voter does not evict the first vote.
    (10..1100).for_each(|term| assert_eq!(collector.add(signed(vote(2, 2, term)), &trust), None));
    let proof = collector.add(signed(vote(3, 2, 5)), &trust).unwrap();
    assert_eq!(proof.to_string().parse::<DoubleVote>().unwrap().verify(&trust), Ok(()));
}
