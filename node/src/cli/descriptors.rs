//! Raises the process's file descriptor limit.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Raises the soft limit to the hard one, and has connections and log files share the result. The soft limit of a shell or a service is
/// usually meant for programs that open few files.
pub(super) fn raise() {
    let limit = getrlimit(Resource::Nofile);
    // Some systems refuse their own hard limit. The soft limit then stays.
    let _ = setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit });
    let current = getrlimit(Resource::Nofile).current.and_then(|current| usize::try_from(current).ok());
    klamm::descriptors::set_limit(current.unwrap_or(usize::MAX));
}
