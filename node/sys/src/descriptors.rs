//! The process's file descriptors: how the limit (`ulimit -n`) is divided between connections and
//! log files.
//!
//! The state is global because the limit is: `klamm dev` runs several nodes in one process. Until
//! [`set_limit`] is called there is no limit.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, PoisonError, Weak};
use tracing::{debug, warn};

/// An open file pins its inode in the kernel's memory, so caches borrow from no more unused
/// descriptors than this.
const UNUSED_MAX: usize = 1 << 17;

static CONNECTIONS: Connections = Connections::new(usize::MAX);
static CACHE_COUNT: AtomicUsize = AtomicUsize::new(0);
static CACHES: Mutex<Vec<Weak<dyn FileCache>>> = Mutex::new(Vec::new());

/// Sets how many descriptors the process may have open.
pub fn set_limit(limit: usize) {
    CONNECTIONS.limit.store(limit, Relaxed);
}

/// How many log files all nodes of the process together may keep cached.
#[must_use]
pub fn cached_files_max() -> usize {
    Shares::of(CONNECTIONS.limit.load(Relaxed)).cached_files
}

/// How many more files each cache may hold for now: its part of half the descriptors that clients
/// are not using.
pub fn borrowable_files() -> usize {
    CONNECTIONS.unused() / 2 / CACHE_COUNT.load(Relaxed).max(1)
}

/// The division of a limit. What is left is for file operations in progress, outgoing connections
/// and HTTP.
#[derive(Debug, PartialEq, Eq)]
struct Shares {
    /// Clients are accepted while there are fewer connections than this.
    clients: usize,
    /// The same for listeners that are dedicated to other nodes.
    connections: usize,
    cached_files: usize,
}

impl Shares {
    fn of(limit: usize) -> Self {
        let reserved = (limit / 16).clamp(1_000, 16_384).min(limit - limit / 4);
        let clients = limit - reserved;
        Self { clients, connections: clients + reserved / 4, cached_files: reserved / 2 }
    }
}

/// Counts the accepted connections.
struct Connections {
    limit: AtomicUsize,
    open: AtomicUsize,
    /// A rejection was logged, and the number of connections has not halved since.
    is_logged: AtomicBool,
}

/// One counted connection.
pub struct Slot<'a>(&'a Connections);

/// Counts a new connection, or logs that the limit is reached. `is_node`: its listener is dedicated
/// to brokers or controllers.
pub fn admit(is_node: bool) -> Option<Slot<'static>> {
    let slot = CONNECTIONS.admit(is_node)?;
    caches().iter().for_each(|cache| cache.shrink());
    Some(slot)
}

impl Connections {
    const fn new(limit: usize) -> Self {
        Self {
            limit: AtomicUsize::new(limit),
            open: AtomicUsize::new(0),
            is_logged: AtomicBool::new(false),
        }
    }

    fn unused(&self) -> usize {
        match self.limit.load(Relaxed) {
            usize::MAX => 0,
            limit => {
                Shares::of(limit).clients.saturating_sub(self.open.load(Relaxed)).min(UNUSED_MAX)
            }
        }
    }

    fn admit(&self, is_node: bool) -> Option<Slot<'_>> {
        let limit = self.limit.load(Relaxed);
        let shares = Shares::of(limit);
        let max = if is_node { shares.connections } else { shares.clients };
        match self.open.try_update(Relaxed, Relaxed, |open| (open < max).then_some(open + 1)) {
            Ok(open) => {
                self.is_logged.fetch_and(open > shares.clients / 2, Relaxed);
                return Some(Slot(self));
            }
            Err(_) if self.is_logged.swap(true, Relaxed) => {
                debug!("rejected a connection: file descriptor limit reached")
            }
            Err(_) => warn!(
                "rejecting new connections: the file descriptor limit (ulimit -n {limit}) allows \
                 {max}; raise the hard limit (ulimit -Hn, or LimitNOFILE under systemd) and \
                 restart"
            ),
        }
        None
    }
}

impl Drop for Slot<'_> {
    fn drop(&mut self) {
        self.0.open.fetch_sub(1, Relaxed);
    }
}

/// Holds open files that can be closed at any time.
pub trait FileCache: Send + Sync {
    /// Closes them and returns how many there were.
    fn close_all(&self) -> usize;
    /// Closes those that it has borrowed and may no longer hold.
    fn shrink(&self);
}

/// Includes a cache in [`close_cached_files`] for as long as it exists.
pub fn register(cache: Weak<dyn FileCache>) {
    let mut caches = CACHES.lock().unwrap_or_else(PoisonError::into_inner);
    caches.retain(|cache| cache.strong_count() > 0);
    caches.push(cache);
    CACHE_COUNT.store(caches.len(), Relaxed);
}

/// Closes the cached files of every store in the process and returns how many there were. They are
/// reopened on demand.
pub fn close_cached_files() -> usize {
    caches().iter().map(|cache| cache.close_all()).sum()
}

fn caches() -> Vec<Arc<dyn FileCache>> {
    CACHES.lock().unwrap_or_else(PoisonError::into_inner).iter().filter_map(Weak::upgrade).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connections_and_cached_files_never_take_the_whole_limit() {
        assert_eq!(Shares::of(1_024), Shares { clients: 256, connections: 448, cached_files: 384 });
        assert_eq!(
            Shares::of(4_096),
            Shares { clients: 3_096, connections: 3_346, cached_files: 500 }
        );
        assert_eq!(
            Shares::of(1 << 20),
            Shares { clients: 1_032_192, connections: 1_036_288, cached_files: 8_192 }
        );
        for limit in (1..20_000).chain([usize::MAX]) {
            let shares = Shares::of(limit);
            assert!(shares.connections + shares.cached_files < limit, "{limit}: {shares:?}");
        }
    }

    #[test]
    fn caches_borrow_only_what_clients_do_not_use() {
        assert_eq!(Connections::new(usize::MAX).unused(), 0);
        let connections = Connections::new(64);
        let mut clients = Vec::new();
        for unused in (1..=16).rev() {
            assert_eq!(connections.unused(), unused);
            clients.push(connections.admit(false).expect("there is room"));
        }
        assert_eq!(connections.unused(), 0);
    }

    #[test]
    fn other_nodes_connect_after_clients_have_used_their_share() {
        let connections = Connections::new(64);
        let clients: Vec<_> = std::iter::from_fn(|| connections.admit(false)).collect();
        let nodes: Vec<_> = std::iter::from_fn(|| connections.admit(true)).collect();
        assert_eq!((clients.len(), nodes.len()), (16, 12));
        drop(clients);
        assert!(connections.admit(false).is_some());
    }
}
