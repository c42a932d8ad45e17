//! Handles the requests of clients, whichever API they arrive on.

pub mod access;
mod access_change;
pub mod control;
pub mod history;
pub mod login;
pub mod records;
pub mod refusal;
pub mod requests;
pub mod runtime;
pub mod service;
pub mod undo;
pub mod watch;
