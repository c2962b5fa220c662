//! Stalls a file system with `fsfreeze`.
//!
//! A process that writes to a frozen file system cannot be killed. So a helper process freezes it,
//! and thaws it when its standard input closes, which also happens if the run is killed.

use anyhow::{Context as _, Result, anyhow};
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Child, Command, Stdio};

/// Freezes its working directory, which stays the same if the path is changed, for `$1` seconds at
/// a time. The status of `read` is above 128 after a timeout.
const SCRIPT: &str = r#"trap '' INT TERM HUP
while fsfreeze --freeze .; do
  read -r -t "$1"; status=$?
  fsfreeze --unfreeze . || exit
  [ "$status" -gt 128 ] || exit 0
  sleep 0.1
done
exit 1"#;

#[derive(Clone, Copy)]
pub(in crate::run) enum Stall {
    Hang,
    /// Half a second at a time.
    Slow,
}

pub(super) struct Freezer(Child);

impl Freezer {
    pub(super) fn start(mount_point: &Path, stall: Stall) -> Result<Self> {
        let seconds = match stall {
            Stall::Hang => "600",
            Stall::Slow => "0.5",
        };
        let mut command = Command::new("bash");
        command
            .args(["-c", SCRIPT, "freezer", seconds])
            .current_dir(mount_point)
            .stdin(Stdio::piped())
            .process_group(0);
        command.spawn().map(Self).context("cannot start `bash`")
    }

    /// Thaws the file system.
    pub(super) fn stop(&mut self) -> Result<()> {
        // This closes its standard input first.
        match self.0.wait() {
            Ok(status) if status.success() => Ok(()),
            Ok(status) => Err(anyhow!("`fsfreeze` failed ({status})")),
            Err(e) => Err(anyhow!("cannot wait for `fsfreeze`: {e}")),
        }
    }
}

impl Drop for Freezer {
    fn drop(&mut self) {
        drop(self.stop());
    }
}
