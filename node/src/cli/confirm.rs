//! The step before a command destroys something: it says what is lost, and asks on a terminal.

use anyhow::{Context as _, Result, anyhow};
use clap::Args;
use std::io::{self, IsTerminal as _};

#[derive(Clone, Copy, Debug, Args)]
pub(super) struct Confirm {
    /// Show what would happen, and change nothing
    #[arg(long)]
    pub(super) dry_run: bool,
    /// Do not ask for confirmation. Without a terminal, the command never asks
    #[arg(short = 'y', long)]
    yes: bool,
}

impl Confirm {
    /// Whether the command would go on with neither a question nor `--yes`.
    pub(super) fn is_unattended(self) -> bool {
        !(self.dry_run || self.yes || (io::stdin().is_terminal() && io::stderr().is_terminal()))
    }

    /// Prints the `losses`, and returns whether to go on. A dry run does not. Fails if the user
    /// declines.
    pub(super) fn approve(self, losses: &[String]) -> Result<bool> {
        if self.dry_run {
            losses.iter().for_each(|loss| println!("{loss}"));
            eprintln!("dry run: nothing was changed");
            return Ok(false);
        }
        losses.iter().for_each(|loss| eprintln!("{loss}"));
        if losses.is_empty() || self.yes || self.is_unattended() {
            return Ok(true);
        }
        eprint!("Continue? [y/N] ");
        let mut answer = String::new();
        io::stdin().read_line(&mut answer).context("cannot read the answer")?;
        match answer.trim().to_lowercase().as_str() {
            "y" | "yes" => Ok(true),
            _ => Err(anyhow!("not confirmed; nothing was changed")),
        }
    }
}

/// Describes a number of offsets. Transaction markers and compacted records have offsets too, so
/// there may be fewer records.
pub(super) fn records(count: Option<i64>) -> String {
    count.map_or_else(
        || "an unknown number of records".to_owned(),
        |count| format!("up to {count} record(s)"),
    )
}
