//! The `klamm` binary: the node and its command line tools.

mod cli;

use std::process::ExitCode;

fn main() -> ExitCode {
    cli::main()
}
