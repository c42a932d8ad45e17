//! The process environment: standard input, signals and child processes.

pub(crate) mod confirmation;
pub(crate) mod editor;
pub(crate) mod input;
pub(crate) mod interrupt;
pub(crate) mod keyboard;
pub(crate) mod password;
pub(crate) mod sent_signals;
pub(crate) mod source;
pub(crate) mod supervise;
pub(crate) mod system;
