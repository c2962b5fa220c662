//! The signals that ask a node or a command to stop cleanly.

use anyhow::{Context as _, Result};
use procfs_core::FromRead as _;
use procfs_core::process::Status;
use std::time::Duration;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::time::Instant;

/// Signals within this time of the first count as one. `timeout` and some supervisors signal a
/// process and then its group.
const BURST: Duration = Duration::from_secs(1);

/// SIGTERM, SIGINT and SIGHUP.
pub(super) struct StopSignals {
    terminate: Signal,
    interrupt: Signal,
    /// `None` under `nohup`, and after the first signal: a closing terminal sends SIGHUP more than
    /// once.
    hangup: Option<Signal>,
    first_at: Option<Instant>,
}

impl StopSignals {
    pub(super) fn listen() -> Result<Self> {
        let listen = |kind| signal(kind).context("cannot listen for signals");
        Ok(Self {
            terminate: listen(SignalKind::terminate())?,
            interrupt: listen(SignalKind::interrupt())?,
            hangup: if is_hangup_ignored() { None } else { Some(listen(SignalKind::hangup())?) },
            first_at: None,
        })
    }

    /// Waits for the next signal and returns its name. Cancel-safe.
    pub(super) async fn next(&mut self) -> &'static str {
        loop {
            let name = self.receive().await;
            if self.first_at.is_none_or(|at| at.elapsed() >= BURST) {
                self.first_at.get_or_insert_with(Instant::now);
                return name;
            }
        }
    }

    async fn receive(&mut self) -> &'static str {
        let hangup = async { self.hangup.as_mut()?.recv().await };
        let name = tokio::select! {
            biased;
            _ = self.terminate.recv() => "SIGTERM",
            _ = self.interrupt.recv() => "SIGINT",
            Some(()) = hangup => "SIGHUP",
        };
        // The handler stays installed, so further hang-ups have no effect.
        self.hangup = None;
        name
    }
}

/// Whether the process was started with SIGHUP ignored. Installing a handler would undo that.
fn is_hangup_ignored() -> bool {
    // The lowest bit stands for signal 1, SIGHUP.
    Status::from_file("/proc/self/status").is_ok_and(|status| status.sigign & 1 == 1)
}
