//! Runs [`raftkv_fuzz::etcd_snapshots`] under libFuzzer.

#![no_main]

use raftkv_fuzz::etcd_snapshots::{check, samples};

libfuzzer_sys::fuzz_target!(init: raftkv_fuzz::seed_corpus(samples()), |input: &[u8]| check(input));
