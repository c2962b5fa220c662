//! This machine's name.

use super::net;
use std::sync::OnceLock;

/// This machine's canonical name, for others to dial; the kernel's host name where the resolver knows no better.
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
pub(crate) fn kernel_host_name() -> String {
    let name = rustix::system::uname().nodename().to_string_lossy().into_owned();
    if name.is_empty() { "localhost".to_owned() } else { name }
}
