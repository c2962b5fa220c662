//! The log level, which is set at startup and can be changed at runtime.

use std::io::{self, IsTerminal as _};
use std::sync::OnceLock;
use tracing_subscriber::EnvFilter;
use tracing_subscriber::reload::Handle;

/// Puts another filter in its place, if it is given one, and says which is there.
type Exchange = Box<dyn Fn(Option<&str>) -> String + Send + Sync>;

static FILTER: OnceLock<Exchange> = OnceLock::new();

/// Logs from now on to standard error, for people or as JSON.
///
/// # Panics
/// If something logs already.
pub fn start(filter: EnvFilter, is_json: bool) {
    let lines = tracing_subscriber::fmt().with_env_filter(filter).with_writer(io::stderr).with_ansi(io::stderr().is_terminal());
    // Reporting a failed write would panic on the same stream, as after a terminal has hung up.
    let lines = lines.log_internal_errors(false);
    if is_json {
        let lines = lines.json().flatten_event(true).with_filter_reloading();
        keep(lines.reload_handle());
        lines.init();
    } else {
        let lines = lines.with_target(false).with_filter_reloading();
        keep(lines.reload_handle());
        lines.init();
    }
}

fn keep<S: 'static>(handle: Handle<EnvFilter, S>) {
    let first = handle.with_current(ToString::to_string).unwrap_or_default();
    let exchange = move |new: Option<&str>| {
        let new = new.map(|new| EnvFilter::new(if new.is_empty() { &first } else { new }));
        // Both fail only where the subscriber is gone, and nothing is logged any more.
        new.map_or(Ok(()), |new| handle.reload(new)).and_then(|()| handle.with_current(ToString::to_string)).unwrap_or_default()
    };
    drop(FILTER.set(Box::new(exchange)));
}

/// What is logged: a level, or a filter like `klamm=debug`. `None` where nothing is.
#[must_use]
pub fn level() -> Option<String> {
    FILTER.get().map(|exchange| exchange(None))
}

/// Logs from now on all of that level, and what is worse, of every part of the process; `None`: what it was told at the start.
pub fn change(level: Option<tracing::Level>) {
    if let Some(exchange) = FILTER.get() {
        exchange(Some(&level.map(|level| level.to_string()).unwrap_or_default()));
    }
}
