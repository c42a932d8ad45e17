//! Tests of the state machine.

mod access;
mod apply;
mod audit;
mod changes;
mod compaction;
mod crash;
mod credentials;
mod directory;
mod format;
mod history;
mod large_deletes;
mod layers;
mod leases;
mod membership;
mod migration;
mod model;
mod ranges;
mod reads;
mod reclaim;
mod sessions;
mod short_lived_keys;
mod support;
mod times;
mod transactions;
