//! Small files: a power loss leaves the content that was last saved, or one that is being saved.

use crate::world::disk::Inode;
use crate::world::disk::watch::{Change, Image};
use bytes::Bytes;
use klamm_metadata::invariant::Verdict;
use klamm_protocol::collections::SortedMap;
use klamm_store::with_header;
use std::collections::BTreeMap;

/// The store rewrites and removes these when their log changes, so they are checked only when they
/// are saved or replaced.
const DERIVED: [&str; 3] = [".snapshot", ".txnindex", "leader-epoch-checkpoint"];
/// Recovery does not depend on the content of a file that is renamed to one of these.
const IGNORED_SUFFIXES: [&str; 4] = [".anew", ".corrupt", ".deleted", ".unread.wal"];

#[derive(Debug, Default)]
pub(super) struct Files(SortedMap<String, Versions>);

#[derive(Debug, Default)]
struct Versions {
    /// The contents, each with the time at which its operation was issued. `None` is a removal.
    allowed: Vec<(u64, Option<Bytes>)>,
    is_promised: bool,
}

impl Files {
    pub(super) fn recovered(image: Image<'_>, saved: &BTreeMap<String, Bytes>) -> Self {
        let found = saved
            .iter()
            .map(|(path, content)| (path, with_header(path, content.clone())))
            .filter(|(path, bytes)| !is_derived(path) && holds(image.file(path), Some(bytes)));
        Self(
            found
                .map(|(path, bytes)| {
                    (path.clone(), Versions { allowed: vec![(0, Some(bytes))], is_promised: true })
                })
                .collect(),
        )
    }

    pub(super) fn allow(&mut self, path: &str, at: u64, content: Option<Bytes>) {
        if !is_derived(path) {
            self.0.entry(path.to_owned()).or_default().allowed.push((at, content));
        }
    }

    pub(super) fn forget(&mut self, path: &str) {
        self.0.remove(path);
    }

    pub(super) fn forget_folder(&mut self, folder: &str) {
        self.0.retain(|path, _| path.split_once('/').is_none_or(|(of, _)| of != folder));
    }

    pub(super) fn on_saved(
        &mut self,
        image: Image<'_>,
        path: &str,
        at: u64,
        content: &Bytes,
    ) -> Verdict {
        let is_durable = match self.0.get_mut(path) {
            Some(versions) => {
                versions.allowed.retain(|(issued, _)| *issued >= at);
                versions.is_promised = true;
                versions.include(image.durable_file(path)) && versions.include(image.file(path))
            }
            None => {
                image.file(path).is_none_or(|file| file.bytes() != content)
                    || holds(image.durable_file(path), Some(content))
            }
        };
        if is_durable { Ok(()) } else { Err("a power loss would lose the saved file".to_owned()) }
    }

    pub(super) fn on_change(&self, image: Image<'_>, path: &str, change: Change) -> Verdict {
        if change == Change::Replaced
            && !IGNORED_SUFFIXES.iter().any(|end| path.ends_with(end))
            && image.file(path).is_some_and(|file| file.synced_bytes() != file.bytes())
        {
            return Err("a power loss could leave the name without its content".to_owned());
        }
        if self
            .0
            .get(path)
            .is_some_and(|versions| versions.is_promised && !versions.include(image.file(path)))
        {
            return Err("a power loss could lose the saved file".to_owned());
        }
        Ok(())
    }
}

impl Versions {
    fn include(&self, file: Option<&Inode>) -> bool {
        self.allowed.iter().any(|(_, content)| holds(file, content.as_ref()))
    }
}

fn is_derived(path: &str) -> bool {
    DERIVED.iter().any(|end| path.ends_with(end))
}

fn holds(file: Option<&Inode>, content: Option<&Bytes>) -> bool {
    let content = content.map(|content| &content[..]);
    file.map(Inode::bytes) == content && file.map(Inode::synced_bytes) == content
}
