//! The model of one log directory. It passes operations, results and changes of the disk to the
//! logs and files that they concern.

use super::files::Files;
use super::journal::Journal;
use super::log::{Before, History, Log};
use super::segment::Evidence;
use crate::world::disk::Inode;
use crate::world::disk::watch::{Change, Image, Watcher};
use klamm_log::files::EPOCH_FILE;
use klamm_log::log::FoundDir;
use klamm_log::log::checkpoint::{self, START_OFFSETS_FILE};
use klamm_log::store::{Outcome, StoreOp, Stored};
use klamm_metadata::invariant::Verdict;
use klamm_protocol::collections::SortedMap;
use klamm_store::{BOUNDS_FILE, with_header};
use std::sync::{Arc, Mutex};

/// The violations of all directories.
#[derive(Clone, Debug, Default)]
pub(super) struct Findings(Arc<Mutex<Vec<String>>>);

impl Findings {
    pub(super) fn take(&self) -> Vec<String> {
        std::mem::take(&mut self.0.lock().expect("the mutex is not poisoned"))
    }
}

/// An operation in progress.
#[derive(Debug)]
pub(super) struct Issued {
    path: Arc<str>,
    op: StoreOp,
    at: u64,
    log: Option<Before>,
}

#[derive(Debug)]
pub(super) struct Directory {
    node: u32,
    logs: SortedMap<Arc<str>, Log>,
    files: Files,
    journal: Journal,
    /// `None` after the first violation, which would be found again and again.
    findings: Option<Findings>,
}

impl Directory {
    pub(super) fn new(node: u32, findings: Findings) -> Self {
        Self {
            node,
            logs: SortedMap::new(),
            files: Files::default(),
            journal: Journal::default(),
            findings: Some(findings),
        }
    }

    pub(super) fn history(&self, folder: &str) -> Option<History> {
        self.logs.get(folder)?.history()
    }

    pub(super) fn on_recovered(&mut self, image: Image<'_>, found: &FoundDir) {
        self.files = Files::recovered(image, &found.saved);
        self.logs.clear();
        for found in &found.logs {
            let mut log = Log::closed(0);
            let evidence = &mut Evidence { image, journal: &mut self.journal, folder: &found.name };
            let verdict =
                found.state.iter().try_for_each(|recovered| log.open(evidence, recovered));
            self.logs.insert(found.name.as_str().into(), log);
            self.report(
                verdict.map_err(|what| format!("after the recovery of [{}], {what}", found.name)),
            );
        }
    }

    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "the other operations concern only their log"
    )]
    pub(super) fn on_issued(
        &mut self,
        image: Image<'_>,
        path: Arc<str>,
        op: &StoreOp,
        at: u64,
    ) -> Issued {
        match op {
            StoreOp::Create { .. } => drop(self.logs.insert(Arc::clone(&path), Log::closed(at))),
            StoreOp::Delete { .. } => {
                self.logs.remove(&path);
                self.files.forget_folder(&path);
            }
            StoreOp::Save { bytes, .. } => {
                self.files.allow(&path, at, Some(with_header(&path, bytes.clone())));
                let starts = (&*path == START_OFFSETS_FILE)
                    .then(|| checkpoint::decode(&String::from_utf8_lossy(bytes)));
                for (folder, start) in starts.flatten().unwrap_or_default() {
                    if let Some(log) = self.logs.get_mut(folder.as_str()) {
                        log.release_below(start);
                    }
                }
            }
            StoreOp::Remove { .. } => self.files.allow(&path, at, None),
            _ => {}
        }
        let log = self.logs.get_mut(&path).map(|log| log.on_issued(image, op, at));
        Issued { path, op: op.clone(), at, log }
    }

    pub(super) fn on_completed(
        &mut self,
        image: Image<'_>,
        Issued { path, op, at, log: before }: Issued,
        outcome: &Outcome,
        now: u64,
    ) {
        let verdict = match (op, outcome, self.logs.get_mut(&path), before) {
            (StoreOp::Save { bytes, .. }, Ok(Stored::Done), ..) => {
                self.files.on_saved(image, &path, at, &with_header(&path, bytes))
            }
            (StoreOp::Delete { .. }, Ok(_), None, _)
                if image.durable_paths(&path).any(|path| image.durable_file(path).is_some()) =>
            {
                Err("a power loss would bring the deleted log back".to_owned())
            }
            (op, _, Some(log), Some(before)) => log.on_completed(
                &mut Evidence { image, journal: &mut self.journal, folder: &path },
                op,
                before,
                outcome,
                now,
            ),
            _ => Ok(()),
        };
        self.report(verdict.map_err(|what| format!("after an operation on [{path}], {what}")));
    }

    fn check_change(&mut self, image: Image<'_>, path: &str, change: Change) -> Verdict {
        let journal = &mut self.journal;
        if journal.on_change(path, change) {
            return self.logs.iter_mut().try_for_each(|(folder, log)| {
                log.check_journaled(&mut Evidence { image, journal, folder })
            });
        }
        // A corrupt durable bound makes the start unclean.
        if path == EPOCH_FILE
            && change == Change::Removed
            && image.file(BOUNDS_FILE).is_some_and(Inode::is_corrupted)
        {
            self.files.forget(path);
        }
        self.files.on_change(image, path, change)?;
        let (folder, name) = path.split_once('/').unwrap_or((path, ""));
        self.logs.get_mut(folder).map_or(Ok(()), |log| {
            log.on_change(&mut Evidence { image, journal, folder }, name, change)
        })
    }

    fn report(&mut self, verdict: Verdict) {
        if let Err(what) = verdict
            && let Some(findings) = self.findings.take()
        {
            findings
                .0
                .lock()
                .expect("the mutex is not poisoned")
                .push(format!("store: node {}: {what}", self.node));
        }
    }
}

impl Watcher for Directory {
    fn on_change(&mut self, image: Image<'_>, path: &str, change: Change) {
        let verb = match change {
            Change::Overwritten(_) => "overwritten",
            Change::Removed => "removed",
            Change::Replaced => "replaced",
            Change::Tampered => return self.files.forget(path),
        };
        let verdict = self.check_change(image, path, change);
        self.report(verdict.map_err(|what| format!("after [{path}] was {verb}, {what}")));
    }
}
