//! A sweep's result file. A sweep resumes from it, and `merge` combines those of several shards.

use super::shard::Shard;
use super::summary::Summary;
use super::{RunArgs, replay_options, value_name};
use crate::world::trace::Trace;
use anyhow::{Context as _, Result, anyhow};
use serde::{Deserialize, Serialize};
use std::io::{Error, ErrorKind};
use std::path::{Path, PathBuf};

/// What the shards of one sweep have in common.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Origin {
    /// A hash of the simulator's executable. Results from another build do not apply to this one.
    pub(super) build: String,
    pub(super) tier: String,
    pub(super) profile: String,
    /// The options of `cargo sim run` that replay its seeds.
    pub(super) options: String,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Results<S = Summary> {
    /// `origin` and `shard` as one line.
    of: String,
    pub(super) origin: Origin,
    pub(super) shard: Shard,
    /// The sweep ran to completion and was not interrupted.
    pub(super) is_finished: bool,
    pub(super) summary: S,
}

impl Results {
    pub(super) fn read(path: &Path) -> Result<Self, Error> {
        serde_json::from_slice(&std::fs::read(path)?)
            .map_err(|_| Error::other("it is not a result file of this version's `sweep --resume`"))
    }
}

/// The file of one sweep.
pub(super) struct Journal {
    path: PathBuf,
    origin: Origin,
    shard: Shard,
}

impl Journal {
    /// Opens the journal at `path` and returns the earlier results, which are empty if there is no
    /// file yet.
    pub(super) fn open(path: &Path, args: RunArgs, shard: Shard) -> Result<(Self, Summary)> {
        let program = std::env::current_exe()
            .and_then(std::fs::read)
            .context("cannot read the simulator's executable")?;
        let mut build = Trace::default();
        build.record(0, 0, "build", &program);
        let build = format!("{:016x}", build.digest());
        let tier = args.tier.name().to_owned();
        let origin = Origin {
            build,
            tier,
            profile: value_name(&args.profile),
            options: replay_options(args),
        };
        let journal = Self { path: path.to_owned(), origin, shard };
        let summary = journal.read().map_err(|why| {
            anyhow!(
                "cannot resume from {}: {why}; delete it or pass a different file to --resume",
                path.display()
            )
        })?;
        // A path that cannot be written is reported before hours are spent.
        journal.save(&summary, false)?;
        Ok((journal, summary))
    }

    fn describe(&self) -> String {
        let Origin { build, profile, options, .. } = &self.origin;
        let Shard { index, count } = self.shard;
        format!("build {build}, profile {profile}, shard {index}/{count}, options `{options}`")
    }

    fn read(&self) -> Result<Summary, Error> {
        match Results::read(&self.path) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Summary::default()),
            Ok(kept) if kept.of != self.describe() => Err(Error::other(format!(
                "it was written for {}, but this sweep is {}",
                kept.of.escape_debug(),
                self.describe()
            ))),
            kept => kept.map(|kept| kept.summary),
        }
    }

    /// Replaces the file atomically, because a sweep may be killed at any moment.
    pub(super) fn save(&self, summary: &Summary, is_finished: bool) -> Result<()> {
        let results = Results {
            of: self.describe(),
            origin: self.origin.clone(),
            shard: self.shard,
            is_finished,
            summary,
        };
        let bytes = serde_json::to_vec(&results).expect("a summary has only string keys");
        let next = self.path.with_added_extension("next");
        let written =
            std::fs::write(&next, bytes).and_then(|()| std::fs::rename(&next, &self.path));
        written.with_context(|| format!("cannot write {}", self.path.display()))
    }
}
