//! The hardware-independent part of a machine that runs without an operating system. It is tested
//! on the host. The drivers are in `bin/image/`, and the manual is `docs/boot.md`.
//!
//! This is a demonstration for a trusted network: nothing is encrypted or authenticated.

#![cfg_attr(not(test), no_std)]
#![forbid(unsafe_code)]

extern crate alloc;

pub mod disk;
mod entry;
pub mod log;
pub mod peers;
pub mod protocol;
pub mod replica;
pub mod settings;
pub mod store;
pub mod wire;
