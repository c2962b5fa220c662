//! Threads for TLS handshakes, token verification and the reloading of keys, apart from those that
//! serve connections and decide.

use std::sync::LazyLock;
use tokio::runtime::{Builder, Runtime};
use tokio::task::JoinHandle;

/// A burst of connections takes at most a quarter of a large machine.
static RUNTIME: LazyLock<Runtime> = LazyLock::new(|| {
    let threads =
        std::thread::available_parallelism().map_or(1, |cores| (cores.get() / 4).clamp(1, 4));
    Builder::new_multi_thread()
        .worker_threads(threads)
        .thread_name("security")
        .enable_all()
        .build()
        .expect("the system starts a thread")
});

/// Runs `task` to its end, even if the handle is dropped.
pub fn spawn<T: Send + 'static>(task: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    RUNTIME.spawn(task)
}
