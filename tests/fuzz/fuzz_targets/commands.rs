//! Runs [`raftkv_fuzz::commands`] under libFuzzer.

#![no_main]

use raftkv_fuzz::commands::{check, samples};

libfuzzer_sys::fuzz_target!(init: raftkv_fuzz::seed_corpus(samples()), |input: &[u8]| check(input));
