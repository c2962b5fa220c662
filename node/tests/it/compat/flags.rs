//! Checks a binary against a recorded command line. The tests of all three binaries include this
//! file.

use std::process::Command;

/// Each line of `recorded` is a subcommand, optionally followed by `--switch`, `--option=choice`,
/// or `--option=` for a free-form value.
pub(crate) fn assert_accepted(binary: &str, recorded: &str) {
    assert!(!recorded.is_empty());
    assert!(rejection(binary, "--no-such-option=").is_some(), "`--help` hides unknown options");
    let rejected: Vec<String> =
        recorded.lines().filter_map(|line| rejection(binary, line)).collect();
    assert!(rejected.is_empty(), "released arguments are rejected:\n{}", rejected.join("\n"));
}

/// clap parses from left to right, so a final `--help` validates the arguments before it and runs
/// nothing.
fn rejection(binary: &str, line: &str) -> Option<String> {
    let is_free_form = line.ends_with('=');
    let arguments = if is_free_form { format!("{line}1") } else { line.to_owned() };
    let output = Command::new(binary)
        .args(arguments.split(' '))
        .arg("--help")
        .output()
        .expect("the binary is built");
    let error = String::from_utf8_lossy(&output.stderr);
    let is_accepted = output.status.success() || (is_free_form && error.contains("invalid value"));
    (!is_accepted).then(|| format!("{line}: {}", error.lines().next().unwrap_or_default()))
}
