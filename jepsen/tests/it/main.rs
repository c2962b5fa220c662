//! Tests of the `klamm-jepsen` command, and of all parsers on corrupted input.

mod cli;
mod compat;
mod fuzz;
