//! Tests that the data and the programs of released versions keep working.

mod released;
mod released_programs;
mod upgrade;
