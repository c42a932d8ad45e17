//! Exposes the parsers to the fuzz targets in `tests/fuzz/`.

use crate::formats::import::Options;
use bytes::Bytes;
use client::Transaction;
use protocol::formats::Problem;
use std::io::Read;

/// Reads a file as `import` does. Calls `take` with each line number, key and value. An error
/// consists of the line number and the message.
pub fn import(input: impl Read, mut take: impl FnMut(u64, Bytes, Bytes)) -> Result<(), (u64, String)> {
    let mut take = |line, pair: crate::formats::import::Pair| {
        take(line, pair.key, pair.value);
        true
    };
    crate::formats::import::read(input, Options::default(), &mut take)
        .map(drop)
        .map_err(|problem| (problem.line, problem.to_string()))
}

/// Parses a transaction as `txn` does.
pub fn transaction(input: &[u8]) -> Result<Transaction, Problem> {
    crate::formats::transaction::parse(input)
}
