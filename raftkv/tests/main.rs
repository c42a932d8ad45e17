//! The integration tests of `raftkv` and `raftkv-cli`. Most of them start real processes through
//! the cluster harness in [`common`].

#![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]

// The examples of the client library use the name that its users see.
extern crate client as raftkv_client;

mod api;
mod cluster;
mod commands;
mod common;
mod compatibility;
mod deployment;
mod etcd;
mod faults;
mod gate;
mod manual;
mod operations;
mod security;
mod structure;
mod undo;
