//! Tests that the data, the programs and the Rust API of released versions keep working.

mod released;
mod released_api;
mod released_programs;
mod upgrade;
