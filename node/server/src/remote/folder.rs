//! A bucket in a local or mounted folder (`file://`).

use super::errors;
use super::outcome::MARKER;
use klamm_sys::fs::private;
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::prefix::PrefixStore;
use object_store::{Error, ObjectStore};
use std::io::{self, ErrorKind};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// A temporary file of this age was left by a crash.
const ABANDONED_AFTER: Duration = Duration::from_hours(1);

pub(super) struct Folder {
    root: PathBuf,
    prefix: Path,
    has_seen_marker: AtomicBool,
}

impl Folder {
    /// Does not touch the file system, which may hang.
    pub(super) fn new(root: PathBuf) -> Option<Self> {
        Some(Self {
            prefix: Path::from_absolute_path(&root).ok()?,
            root,
            has_seen_marker: AtomicBool::new(false),
        })
    }

    pub(super) fn objects(&self) -> Box<dyn ObjectStore> {
        Box::new(PrefixStore::new(
            LocalFileSystem::new().with_fsync(true).with_automatic_cleanup(true),
            self.prefix.clone(),
        ))
    }

    /// Runs `work` on a thread that may block.
    pub(super) async fn run<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Self) -> io::Result<T> + Send + 'static,
    ) -> Result<T, Error> {
        let folder = Arc::clone(self);
        tokio::task::spawn_blocking(move || work(&folder)).await?.map_err(errors::generic)
    }

    /// A volume that is not mounted must not look like an empty bucket, even if it leaves an empty
    /// mount point.
    pub(super) fn check(&self) -> io::Result<()> {
        let (root, had_marker) =
            (self.root.display(), self.has_seen_marker.load(Ordering::Relaxed));
        if self.root.join(MARKER).try_exists()? {
            self.has_seen_marker.store(true, Ordering::Relaxed);
        } else if !self.root.is_dir() {
            return Err(io::Error::other(format!(
                "the folder {root} does not exist; create it, or mount its volume"
            )));
        } else if had_marker {
            return Err(io::Error::other(format!(
                "the file {MARKER} has disappeared from {root}; check that its volume is mounted"
            )));
        }
        Ok(())
    }

    /// Repeats the check after an operation. An object that was written while the volume went away
    /// may lie in the mount point, which must not come to look like the bucket.
    pub(super) fn confirm(&self, written: Option<&Path>) -> io::Result<()> {
        let checked = self.check();
        if let Some(key) = written
            && checked.is_err()
            && self.root.join(MARKER).try_exists().is_ok_and(|exists| !exists)
        {
            let path = self.root.join(key.as_ref());
            drop(std::fs::remove_file(&path));
            self.remove_empty_parents(&path);
        }
        checked
    }

    /// Closes the top folder of an object to other users, and with it all that an older release has
    /// written there. The root may be shared.
    pub(super) fn make_private(&self, key: &str) -> io::Result<()> {
        // The folder may belong to another user, and some network file systems have no modes.
        let _ = private::revoke(&self.root.join(key.split_once('/').map_or(key, |(top, _)| top)));
        Ok(())
    }

    /// The library's listing omits a file that is deleted meanwhile, so it could miss both a
    /// manifest and its successor.
    pub(super) fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        let entries = match std::fs::read_dir(self.root.join(dir.as_ref())) {
            Err(error)
                if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) =>
            {
                return Ok(Vec::new());
            }
            entries => entries?.collect::<io::Result<Vec<_>>>()?,
        };
        let mut names = Vec::new();
        for entry in entries {
            let name = entry.file_name().to_string_lossy().into_owned();
            // The library writes an object to NAME#NUMBER first.
            if name.split_once('#').is_none_or(|(_, number)| number.parse::<u32>().is_err()) {
                names.push(name);
            } else if !dir.as_ref().is_empty()
                && age(&entry).is_some_and(|age| age > ABANDONED_AFTER)
            {
                drop(std::fs::remove_file(entry.path()));
            }
        }
        Ok(names)
    }

    /// Unlike the library, this also deletes temporary files.
    pub(super) fn delete_all(&self, dir: &Path) -> io::Result<()> {
        let dir = self.root.join(dir.as_ref());
        std::fs::remove_dir_all(&dir).or_else(|error| {
            if error.kind() == ErrorKind::NotFound { Ok(()) } else { Err(error) }
        })?;
        self.remove_empty_parents(&dir);
        Ok(())
    }

    /// Stops at the first parent that is not empty, and below the root.
    fn remove_empty_parents(&self, path: &std::path::Path) {
        let mut parents = path.ancestors().skip(1).take_while(|parent| *parent != self.root);
        drop(parents.try_for_each(std::fs::remove_dir));
    }
}

fn age(entry: &std::fs::DirEntry) -> Option<Duration> {
    entry.metadata().ok()?.modified().ok()?.elapsed().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_that_the_unmount_overtakes_leaves_the_mount_point_empty() {
        let parent = tempfile::TempDir::new().unwrap();
        let (root, key) = (parent.path().join("bucket"), Path::from("owner/catalog/1"));
        let write = || {
            std::fs::create_dir_all(root.join("owner/catalog")).unwrap();
            std::fs::write(root.join(key.as_ref()), "x").unwrap();
        };
        let folder = Folder::new(root.clone()).unwrap();
        write();
        std::fs::write(root.join(MARKER), "").unwrap();
        folder.confirm(Some(&key)).unwrap();

        let volume = parent.path().join("volume");
        std::fs::rename(&root, &volume).unwrap();
        write();
        assert!(folder.confirm(Some(&key)).is_err());
        assert_eq!(std::fs::read_dir(&root).unwrap().count(), 0);
        assert!(volume.join(key.as_ref()).exists());
    }
}
