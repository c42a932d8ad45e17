//! Counts the elements of an encoded request before it is decoded. An empty element takes two bytes
//! on the wire, and up to hundreds of bytes in memory once it is decoded.
//!
//! Counting stops at the first malformed field, where decoding stops too.

use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};

/// prost refuses messages that are nested deeper than this.
const DEPTH_MAX: usize = 100;

/// Returns the number of compares and operations in an encoded transaction, including nested ones.
/// etcd's `TxnRequest` and our `Transaction` have the same field numbers for them.
#[must_use]
pub fn count_transaction_parts(transaction: &[u8]) -> usize {
    count_parts(transaction, DEPTH_MAX)
}

fn count_parts(transaction: &[u8], depth_left: usize) -> usize {
    const COMPARE: u32 = 1;
    const BRANCHES: [u32; 2] = [2, 3];
    const NESTED: u32 = 4;
    let Some(depth_left) = depth_left.checked_sub(1) else { return 0 };
    let parts = fields(transaction).map(|(number, part)| {
        if BRANCHES.contains(&number) {
            1 + field(part, NESTED).map(|nested| count_parts(nested, depth_left)).sum::<usize>()
        } else {
            usize::from(number == COMPARE)
        }
    });
    parts.sum()
}

/// Returns each value of a field that holds messages, strings or bytes.
pub(crate) fn field(message: &[u8], wanted: u32) -> impl Iterator<Item = &[u8]> {
    fields(message).filter_map(move |(number, value)| (number == wanted).then_some(value))
}

fn fields(mut message: &[u8]) -> impl Iterator<Item = (u32, &[u8])> {
    std::iter::from_fn(move || {
        while !message.is_empty() {
            let (number, wire_type) = decode_key(&mut message).ok()?;
            if wire_type == WireType::LengthDelimited {
                let length = usize::try_from(decode_varint(&mut message).ok()?).ok()?;
                return Some((number, message.split_off(..length)?));
            }
            skip_field(wire_type, number, &mut message, DecodeContext::default()).ok()?;
        }
        None
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use prost::Message;
    use protocol::proto::client as wire;

    #[test]
    fn nested_parts_count_and_a_cut_message_counts_no_more() {
        let of = |kind| wire::Operation { kind: Some(kind) };
        let put =
            of(wire::operation::Kind::Put(wire::PutRequest { value: vec![0x12; 300].into(), ..Default::default() }));
        let inner =
            wire::Transaction { compares: vec![Default::default(); 2], success: vec![], failure: vec![put.clone()] };
        let nested = of(wire::operation::Kind::Transaction(inner));
        let outer = wire::Transaction {
            compares: vec![Default::default()],
            success: vec![put, nested.clone()],
            failure: vec![nested],
        };
        let bytes = outer.encode_to_vec();
        assert_eq!(count_transaction_parts(&bytes), 10);
        assert!((0..bytes.len()).all(|length| count_transaction_parts(&bytes[..length]) < 10));
    }
}
