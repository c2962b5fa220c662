//! This machine's name and size.

use super::net;
use std::sync::OnceLock;

/// This machine's canonical name, for others to dial; the kernel's host name where the resolver
/// knows no better.
#[must_use]
pub fn host_name() -> String {
    static NAME: OnceLock<String> = OnceLock::new();
    let canonical = || {
        let short = kernel_host_name();
        net::canonical_name(&short).unwrap_or(short)
    };
    NAME.get_or_init(canonical).clone()
}

/// The kernel's host name; `localhost` where it has none.
pub fn kernel_host_name() -> String {
    let name = rustix::system::uname().nodename().to_string_lossy().into_owned();
    if name.is_empty() { "localhost".to_owned() } else { name }
}

/// The threads of a runtime that serves connections. One core is left to the store's threads; more
/// threads than cores would only wake each other.
#[cfg(not(madsim))]
pub fn worker_threads() -> usize {
    std::thread::available_parallelism().map_or(1, |cores| cores.get() - 1).max(1)
}
