//! Raises the process's file descriptor limit.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Raises the soft limit to the hard one, and has connections and log files share the result. The
/// soft limit of a shell or a service is usually meant for programs that open few files.
pub(super) fn raise() {
    let limit = getrlimit(Resource::Nofile);
    let set = |current| setrlimit(Resource::Nofile, Rlimit { current, ..limit });
    // macOS refuses its own hard limit, which is infinite, but accepts `OPEN_MAX`. If both fail,
    // the soft limit stays.
    let _ = set(limit.maximum).or_else(|_| set(limit.current.max(Some(10_240))));
    let current =
        getrlimit(Resource::Nofile).current.and_then(|current| usize::try_from(current).ok());
    klamm_sys::descriptors::set_limit(current.unwrap_or(usize::MAX));
}
