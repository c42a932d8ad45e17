//! Runs [`raftkv_fuzz::authorities`] under libFuzzer.

#![no_main]

use raftkv_fuzz::authorities::{check, samples};

libfuzzer_sys::fuzz_target!(init: raftkv_fuzz::seed_corpus(samples()), |input: &[u8]| check(input));
