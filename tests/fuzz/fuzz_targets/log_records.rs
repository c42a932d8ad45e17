//! Runs [`raftkv_fuzz::log_records`] under libFuzzer.

#![no_main]

use raftkv_fuzz::log_records::{check, samples};

libfuzzer_sys::fuzz_target!(init: raftkv_fuzz::seed_corpus(samples()), |input: &[u8]| check(input));
