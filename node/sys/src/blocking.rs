//! Runs work that computes or blocks for long away from the tasks that serve connections.

use std::io;

/// Runs `work` on a blocking thread.
#[cfg(not(madsim))]
pub async fn run<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> io::Result<T> {
    Ok(tokio::task::spawn_blocking(work).await?)
}

/// The simulator has one thread, and computing takes no virtual time.
#[cfg(madsim)]
pub async fn run<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> io::Result<T> {
    Ok(work())
}

/// Drives a future that makes blocking calls, on threads of its own.
#[cfg(not(madsim))]
pub fn spawn_thread(
    name: String,
    task: impl Future<Output = ()> + Send + 'static,
) -> io::Result<()> {
    super::thread_group::spawn(&name, &tokio::runtime::Handle::current(), Box::pin(task))
}

/// The simulator has one thread, so this spawns a task.
#[cfg(madsim)]
pub fn spawn_thread(
    _name: String,
    task: impl Future<Output = ()> + Send + 'static,
) -> io::Result<()> {
    tokio::spawn(task);
    Ok(())
}
