//! Errors that report several problems at once.

use anyhow::{Result, anyhow};

/// Independent problems, each of which is printed as an error of its own.
#[derive(Debug, thiserror::Error)]
#[error("{}", .0.join("; "))]
pub(super) struct Problems(pub(super) Vec<String>);

/// The messages to print for an error.
pub(super) fn messages(error: anyhow::Error) -> Vec<String> {
    match error.downcast() {
        Ok(Problems(problems)) => problems,
        Err(error) => vec![format!("{error:#}")],
    }
}

/// Fails with one message that has these lines.
pub(super) fn fail_if_any(lines: &[String]) -> Result<()> {
    if lines.is_empty() { Ok(()) } else { Err(anyhow!(lines.join("\n"))) }
}
