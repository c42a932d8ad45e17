//! The integration tests of `raftkv` and `raftkv-cli`. Most of them start real processes through
//! the cluster harness in [`common`].

#![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]

// The examples of the client library use the name that its users see.
extern crate client as raftkv_client;

mod access;
mod access_log;
mod cli;
mod common;
mod compaction;
mod container_host;
mod deploy;
mod disk;
mod draining;
mod durability;
mod embedded;
mod etcd_api;
mod etcd_comparison;
mod exactly_once;
mod examples;
mod failover;
mod golden;
mod health;
mod helm_chart;
mod http_api;
mod http_limits;
mod identity;
mod import;
mod input_limits;
mod kubernetes;
mod large_requests;
mod layout;
mod leases_and_locks;
mod lifecycle;
mod log_output;
mod lone_voter;
mod manual;
mod membership;
mod migration;
mod monitoring;
mod one_address;
mod open_files;
mod openapi;
mod operations;
mod options;
mod power_loss;
mod reinstalling;
mod released;
mod released_api;
mod repair;
mod requests;
mod revocation;
mod robustness;
mod single_command;
mod space;
mod stale_reads;
mod streaming;
mod unnoticed_losses;
mod upgrade;
mod usage;
mod watches;
mod workspace;
