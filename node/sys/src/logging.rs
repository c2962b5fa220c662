//! The log level, which is set at startup and can be changed at runtime. It does not apply to the
//! audit log.

use std::io::{self, IsTerminal as _};
use std::sync::{Mutex, OnceLock};
use tracing_subscriber::EnvFilter;
use tracing_subscriber::reload::Handle;

/// Puts another filter in its place, if it is given one, and says which is there.
type Exchange = Box<dyn Fn(Option<&str>) -> String + Send + Sync>;

const AUDIT: &str = "klamm::audit";

static FILTER: OnceLock<Exchange> = OnceLock::new();

/// Logs from now on to standard error, for people or as JSON.
///
/// # Panics
/// If something logs already.
pub fn start(filter: EnvFilter, is_json: bool) {
    let first = filter.to_string();
    let filter = with_audit(filter, &first);
    let lines = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(io::stderr)
        .with_ansi(io::stderr().is_terminal());
    // Reporting a failed write would panic on the same stream, as after a terminal has hung up.
    let lines = lines.log_internal_errors(false);
    if is_json {
        let lines = lines.json().flatten_event(true).with_filter_reloading();
        keep(lines.reload_handle(), first);
        lines.init();
    } else {
        let lines = lines.with_target(false).with_filter_reloading();
        keep(lines.reload_handle(), first);
        lines.init();
    }
}

/// Only a directive for the audit log itself, in the filter from startup, can turn it off.
fn with_audit(filter: EnvFilter, first: &str) -> EnvFilter {
    let own =
        first.split(',').find_map(|directive| directive.strip_prefix(AUDIT)?.strip_prefix('='));
    filter.add_directive(
        format!("{AUDIT}={}", own.unwrap_or("warn")).parse().expect("a target and a level"),
    )
}

fn keep<S: 'static>(handle: Handle<EnvFilter, S>, first: String) {
    let current = Mutex::new(first.clone());
    let exchange = move |new: Option<&str>| {
        let mut current = current.lock().expect("the lock is not poisoned");
        if let Some(new) = new.map(|new| EnvFilter::new(if new.is_empty() { &first } else { new }))
        {
            *current = new.to_string();
            // This fails only where the subscriber is gone, and nothing is logged any more.
            drop(handle.reload(with_audit(new, &first)));
        }
        current.clone()
    };
    drop(FILTER.set(Box::new(exchange)));
}

/// What is logged: a level, or a filter like `klamm=debug`. `None` where nothing is.
#[must_use]
pub fn level() -> Option<String> {
    FILTER.get().map(|exchange| exchange(None))
}

/// Sets the log level of the whole process. `None` restores the initial filter.
pub fn change(level: Option<tracing::Level>) {
    if let Some(exchange) = FILTER.get() {
        exchange(Some(&level.map(|level| level.to_string()).unwrap_or_default()));
    }
}
