//! Tests of the write-ahead log.

mod crash;
mod damage;
mod log;
mod presence;
mod support;
