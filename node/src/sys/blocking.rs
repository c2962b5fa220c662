//! Runs work that computes or blocks for long away from the tasks that serve connections.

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

/// Drives a future that makes blocking calls.
#[cfg(not(madsim))]
pub(crate) fn spawn_thread(name: String, task: impl Future<Output = ()> + Send + 'static) -> io::Result<()> {
    let runtime = tokio::runtime::Handle::current();
    std::thread::Builder::new().name(name).spawn(move || runtime.block_on(task)).map(drop)
}

#[cfg(madsim)]
pub(crate) fn spawn_thread(_name: String, task: impl Future<Output = ()> + Send + 'static) -> io::Result<()> {
    tokio::spawn(task);
    Ok(())
}
