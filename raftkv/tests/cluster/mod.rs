//! Tests how nodes start, stop, join and are reached, their settings and limits, and the verdict on their health.

mod draining;
mod embedded;
mod health;
mod lifecycle;
mod membership;
mod new_cluster;
mod one_address;
mod quotas;
mod settings;
mod shared_limits;
mod unread_events;
