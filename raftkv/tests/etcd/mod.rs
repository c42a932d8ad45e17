//! Tests etcd's API, the programs that use it, and the migration from etcd.

mod api;
mod comparison;
mod kubernetes;
mod migration;
