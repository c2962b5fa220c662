//! What the real disk does when no file descriptor is available. That is a limit of the process or
//! the system, not a failure of the disk.

use crate::descriptors;
use rustix::io::Errno;
use std::io;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};
use tracing::warn;

/// How long to wait for other operations to close their files.
const BACKOFF: Duration = Duration::from_millis(10);
/// The shortage is logged at most this often.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

static LAST_LOGGED: Mutex<Option<Instant>> = Mutex::new(None);

/// If `error` is EMFILE or ENFILE, closes cached files or waits briefly, and returns `true`: the
/// operation should be retried. Blocks.
pub(super) fn free_descriptors(error: &io::Error) -> bool {
    let limit = match Errno::from_io_error(error) {
        Some(Errno::MFILE) => "ulimit -n",
        Some(Errno::NFILE) => "fs.file-max",
        Some(_) | None => return false,
    };
    if is_log_due() {
        warn!(
            "cannot open a file: {error}; closing cached log files and retrying. Raise the file \
             descriptor limit ({limit})"
        );
    }
    if descriptors::close_cached_files() == 0 {
        std::thread::sleep(BACKOFF);
    }
    true
}

#[expect(clippy::disallowed_methods, reason = "it only limits the rate of a log line")]
fn is_log_due() -> bool {
    let mut last = LAST_LOGGED.lock().unwrap_or_else(PoisonError::into_inner);
    let is_due = last.is_none_or(|last| last.elapsed() >= LOG_INTERVAL);
    if is_due {
        *last = Some(Instant::now());
    }
    is_due
}
