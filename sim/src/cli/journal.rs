//! How far a sweep has come, in a file: one that was ended goes on from there.

use super::sweep::Summary;
use super::{How, replay_line, word};
use klamm_sim::trace::Trace;
use serde::{Deserialize, Serialize};
use std::io::{Error, ErrorKind};
use std::path::{Path, PathBuf};

/// The file of one sweep.
pub(super) struct Journal {
    path: PathBuf,
    of: String,
}

#[derive(Serialize, Deserialize)]
struct Kept<S> {
    /// Which build ran what.
    of: String,
    summary: S,
}

impl Journal {
    /// The journal at `path`, and what was run before; nothing where there is no file yet.
    pub(super) fn open(path: &Path, how: How) -> Result<(Self, Summary), String> {
        let program =
            std::env::current_exe().and_then(std::fs::read).map_err(|error| format!("cannot read the simulator's executable: {error}"))?;
        let mut build = Trace::default();
        build.note(0, 0, "build", &program);
        let of = format!("build {:016x}, profile {}, options of `{}`", build.digest(), word(&how.profile), replay_line(0, how));
        let journal = Self { path: path.to_owned(), of };
        let summary = journal
            .read()
            .map_err(|why| format!("cannot resume from {}: {why}; delete it or pass a different file to --resume", path.display()))?;
        // Whoever cannot write there hears of it before hours are spent.
        journal.keep(&summary)?;
        Ok((journal, summary))
    }

    fn read(&self) -> Result<Summary, Error> {
        let kept: Kept<Summary> = match std::fs::read(&self.path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Summary::default()),
            bytes => serde_json::from_slice(&bytes?)?,
        };
        // What was clean in another build says nothing of this one.
        if kept.of == self.of {
            Ok(kept.summary)
        } else {
            Err(Error::other(format!("it was written for {}, but this sweep is {}", kept.of, self.of)))
        }
    }

    /// Replaces the file as a whole: a sweep may be ended at any moment.
    pub(super) fn keep(&self, summary: &Summary) -> Result<(), String> {
        let bytes = serde_json::to_vec(&Kept { of: self.of.clone(), summary }).expect("a summary has only string keys");
        let next = self.path.with_added_extension("next");
        let written = std::fs::write(&next, bytes).and_then(|()| std::fs::rename(&next, &self.path));
        written.map_err(|error| format!("cannot write {}: {error}", self.path.display()))
    }
}
