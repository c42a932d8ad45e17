//! The integration tests of the consensus core.

#![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]

mod allocation;
mod common;
mod lost_log;
mod model;
mod model_support;
mod paper;
mod scenarios;
mod scenarios_support;
mod schedules;
