//! Finds the log directory of an operation. It never waits for a disk.

use super::tasks::lock;
use klamm_log::store::StoreFault;
use klamm_log::store::StoreOp;
use klamm_protocol::collections::{SortedMap, SortedSet};
use klamm_protocol::id::{DirId, LogId};
use std::sync::{Arc, Mutex};

/// The directory of each log, from its `Create` until that directory has deleted it or failed to
/// create it.
#[derive(Clone, Default)]
pub(super) struct Routes(Arc<Mutex<SortedMap<LogId, DirId>>>);

impl Routes {
    pub(super) fn insert(&self, log: LogId, dir: DirId) {
        assert!(lock(&self.0).insert(log, dir).is_none(), "log {log} is created twice");
    }

    pub(super) fn remove(&self, log: LogId) {
        lock(&self.0).remove(&log);
    }
}

/// Finds the directory that an operation belongs to.
#[derive(Default)]
pub struct Router {
    dirs: SortedSet<DirId>,
    routes: Routes,
}

impl Router {
    pub(super) fn new(dirs: SortedSet<DirId>, routes: Routes) -> Self {
        Self { dirs, routes }
    }

    /// The directory that must be given `op`, or else its outcome.
    pub fn route(&mut self, op: &StoreOp) -> Result<DirId, StoreFault> {
        match op {
            StoreOp::Create { log, dir, .. } => {
                self.opened(*dir).inspect(|dir| self.routes.insert(*log, *dir))
            }
            StoreOp::Save { dir, .. }
            | StoreOp::Remove { dir, .. }
            | StoreOp::Read { dir, .. }
            | StoreOp::Space { dir } => self.opened(*dir),
            StoreOp::Append { log, .. }
            | StoreOp::Roll { log, .. }
            | StoreOp::Sync { log }
            | StoreOp::Truncate { log, .. }
            | StoreOp::Restart { log, .. }
            | StoreOp::Discard { log, .. }
            | StoreOp::Clean { log, .. }
            | StoreOp::Reopen { log }
            | StoreOp::Delete { log, .. }
            | StoreOp::Locate { log, .. }
            | StoreOp::Load { log, .. }
            | StoreOp::FindTime { log, .. } => {
                lock(&self.routes.0).get(log).copied().ok_or(StoreFault::Gone)
            }
        }
    }

    fn opened(&self, dir: DirId) -> Result<DirId, StoreFault> {
        if self.dirs.contains(&dir) {
            Ok(dir)
        } else {
            Err(StoreFault::Offline { dir, why: "it could not be opened at startup".into() })
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use klamm_protocol::id::Uuid;

    #[test]
    fn a_log_is_routed_from_its_creation_in_an_open_directory_until_it_is_removed() {
        let (routes, log) = (Routes::default(), LogId(4));
        let mut router = Router::new([DirId(1)].into_iter().collect(), routes.clone());
        let create = |dir| StoreOp::Create { log, dir, name: "t-0".to_owned(), topic: Uuid::ZERO };
        assert!(matches!(
            router.route(&create(DirId(0))),
            Err(StoreFault::Offline { dir: DirId(0), .. })
        ));
        assert_eq!(router.route(&StoreOp::Sync { log }), Err(StoreFault::Gone));
        assert_eq!(
            [create(DirId(1)), StoreOp::Sync { log }].map(|op| router.route(&op)),
            [Ok(DirId(1)), Ok(DirId(1))]
        );
        routes.remove(log);
        assert_eq!(router.route(&StoreOp::Sync { log }), Err(StoreFault::Gone));
    }
}
