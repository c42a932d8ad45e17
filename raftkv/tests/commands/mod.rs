//! Tests the command lines of both programs.

mod cli;
mod first_use;
mod golden;
mod import;
mod input_limits;
mod options;
mod single_command;
mod usage;
