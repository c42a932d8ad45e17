//! Tests nodes whose processes, disks or other resources fail.

mod disk;
mod durability;
mod failover;
mod guest;
mod log_output;
mod lone_voter;
mod open_files;
mod reinstalling;
mod repair;
mod unnoticed_losses;
