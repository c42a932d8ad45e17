//! Runs [`raftkv_fuzz::receipts`] under libFuzzer.

#![no_main]

use raftkv_fuzz::receipts::{check, samples};

libfuzzer_sys::fuzz_target!(init: raftkv_fuzz::seed_corpus(samples()), |input: &[u8]| check(input));
