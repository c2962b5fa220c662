//! The resources that the logs of one directory share. Only the file cache is shared with other
//! directories, and it never waits for a disk.

use crate::completions::{Completions, Operation};
use crate::directory::Dir;
use crate::journal::StagingLimits;
use crate::options::Options;
use crate::pacer::Pacer;
use crate::permits::Permits;
use crate::segment::cache::Files;
use crate::segment::decode::Decoding;
use crate::tasks::Spawner;
use klamm_log::store::Outcome;
use std::sync::Arc;

pub(crate) struct DirContext {
    pub(crate) dir: Arc<Dir>,
    pub(crate) options: Options,
    pub(crate) files: Files,
    permits: Permits,
    metadata_permits: Permits,
    pub(crate) spawner: Spawner,
    pub(crate) decoding: Decoding,
    pub(crate) staging: StagingLimits,
    pub(crate) completions: Completions,
}

impl DirContext {
    pub(crate) fn new(
        dir: Arc<Dir>,
        options: Options,
        files: Files,
        permits: Permits,
        spawner: Spawner,
    ) -> Arc<Self> {
        Arc::new(Self {
            decoding: Decoding::new(&dir.fs),
            staging: StagingLimits::new(options.journal_file_bytes()),
            completions: Completions::default(),
            permits: permits.paced(&dir.fs),
            metadata_permits: Permits::new(0),
            dir,
            options,
            files,
            spawner,
        })
    }

    /// The pacer of the data logs.
    pub(crate) fn pacer(&self) -> &Pacer {
        self.permits.pacer()
    }

    /// The metadata log has its own, so that it never waits behind data logs.
    pub(super) fn permits(&self, is_metadata: bool) -> &Permits {
        if is_metadata { &self.metadata_permits } else { &self.permits }
    }

    /// Completes an operation. None succeeds once the directory is offline.
    pub(crate) fn finish(&self, op: Operation, outcome: Outcome) {
        self.completions.finish(op, self.dir.offline().map_or(outcome, Err));
    }
}

#[cfg(test)]
impl DirContext {
    /// Of an empty directory, with its executor and path.
    pub(crate) async fn temporary() -> (Arc<Self>, crate::tasks::Tasks, tempfile::TempDir) {
        let ((dir, root), tasks) = (Dir::temporary().await, crate::tasks::Tasks::default());
        (
            Self::new(
                Arc::new(dir),
                Options::default(),
                Files::new(8, Options::DEFAULT.space_policy),
                Permits::new(8),
                tasks.spawner(),
            ),
            tasks,
            root,
        )
    }
}
