//! Everything that disturbs a running cluster: faults, lost disks, membership changes, settings and
//! upgrades.

pub(crate) mod damage;
pub(crate) mod divergence;
pub(crate) mod injection;
pub(crate) mod operator;
mod settings;
pub(crate) mod sickness;
mod unnoticed_losses;
pub(crate) mod upgrade;
