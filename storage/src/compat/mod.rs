//! Released items that raftkv itself no longer uses (`docs/decisions/0028-compatibility.md`).

#![allow(clippy::exhaustive_enums, clippy::exhaustive_structs, reason = "released")]
#![allow(deprecated, reason = "these items refer to each other")]

pub mod command;
pub(crate) mod state;

/// Converts between two enums. The listed variants are the same in both, and further arms may follow.
macro_rules! convert {
    ($value:expr, $from:ident => $to:ident, [$($variant:ident $fields:tt),* $(,)?] $($arms:tt)*) => {
        match $value {
            $($from::$variant $fields => $to::$variant $fields,)*
            $($arms)*
        }
    };
}
use convert;
