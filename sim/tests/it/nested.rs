//! Runs the aliases `cargo sim` and `cargo sim-test`, which have their own flags and target folder.

use std::collections::BTreeSet;
use std::process::Command;

/// Cargo with the environment that it would have in a shell.
pub(crate) fn cargo(alias: &str) -> Command {
    let mut cargo = Command::new(env!("CARGO"));
    // The outer build's flags would override those of the alias.
    for variable in
        ["RUSTFLAGS", "CARGO_ENCODED_RUSTFLAGS", "CARGO_BUILD_RUSTFLAGS", "CARGO_BUILD_TARGET"]
    {
        cargo.env_remove(variable);
    }
    // Build scripts watch these. If they differed from a shell's, this build and `cargo sim` would
    // each redo the other's work.
    for (name, _) in std::env::vars_os() {
        if name.to_str().is_some_and(|name| {
            name.starts_with("CARGO_PKG_")
                || name.starts_with("CARGO_MANIFEST_")
                || name == "OUT_DIR"
        }) {
            cargo.env_remove(name);
        }
    }
    cargo.current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/..")).arg(alias);
    cargo
}

#[test]
fn the_optimized_tests_pass() {
    let status = cargo("sim-test").status().expect("cargo starts");
    assert!(status.success(), "`cargo sim-test` failed: see its output above");
}

/// A test dependency that adds a feature to another crate would make `cargo sim-test` optimize all
/// crates above that one a second time.
#[test]
fn the_optimized_tests_share_the_build_of_the_simulator() {
    let crates = |edges: &str| -> BTreeSet<String> {
        let output = cargo("tree")
            .args(["--config", "build.rustflags=['--cfg','madsim']", "-p", "klamm-sim"])
            .args(["--features", "sim", "--prefix", "none", "--format", "{p} {f}", "-e", edges])
            .output()
            .expect("cargo starts");
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        let text = String::from_utf8_lossy(&output.stdout);
        text.lines().map(|line| line.trim_end_matches(" (*)").to_owned()).collect()
    };
    let (simulator, tests) = (crates("normal,build"), crates("normal,build,dev"));
    assert!(!simulator.is_empty());
    assert_eq!(Vec::from_iter(simulator.difference(&tests)), Vec::<&String>::new());
}
