//! What clients and nodes both know about users, roles and credentials.

pub mod limits;
pub mod records;
