//! The `klamm` binary: the node and its command line tools.

use std::process::ExitCode;

fn main() -> ExitCode {
    klamm::cli::main()
}
