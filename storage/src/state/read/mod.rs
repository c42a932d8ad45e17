//! Reads of the state at any revision, which run while entries are being applied.

pub(crate) mod budget;
mod change_values;
pub(crate) mod changes;
pub(crate) mod evaluate;
pub(crate) mod handover;
pub(crate) mod history_size;
pub(crate) mod pin;
pub(crate) mod reader;
mod recent;
mod records;
pub(crate) mod scan;
pub(crate) mod timeline;
pub(crate) mod walk;
