//! Commands for authentication and access control.

pub(crate) mod auth;
pub(crate) mod login;
pub(crate) mod readable;
mod review;
pub(crate) mod role;
pub(crate) mod token;
pub(crate) mod user;
