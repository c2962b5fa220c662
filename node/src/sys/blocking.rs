//! Runs long computations away from the tasks that serve connections.

use std::io;

#[cfg(not(madsim))]
pub(crate) async fn run<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> io::Result<T> {
    Ok(tokio::task::spawn_blocking(work).await?)
}

/// The simulator has one thread, and computing takes no virtual time.
#[cfg(madsim)]
pub(crate) async fn run<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> io::Result<T> {
    Ok(work())
}
