//! The ids of the log directories, as the last start found them. One that does not open cannot tell its own, and the controller and the file of void logs
//! know it by nothing else.

use super::Broker;
use super::stored::Pending;
use crate::config::LogDir;
use crate::id::Uuid;
use crate::store::StoreOp;
use bytes::Bytes;

/// The file, in the directory of the metadata log: an id and a path in each line.
pub(super) const DIR_IDS_FILE: &str = "directory-ids";

/// Gives the directories that have told no id the one that the file has for their path, unless that has turned up at another one.
pub(super) fn recall(dirs: &mut [LogDir], file: &[u8]) {
    for (id, path) in String::from_utf8_lossy(file).lines().filter_map(|line| line.split_once(' ')) {
        let Some(id) = Uuid::parse(id).filter(|id| dirs.iter().all(|dir| dir.id != *id)) else { continue };
        if let Some(dir) = dirs.iter_mut().find(|dir| dir.path == path && dir.id == Uuid::ZERO) {
            dir.id = id;
        }
    }
}

fn encode(dirs: &[LogDir]) -> Bytes {
    dirs.iter().filter(|dir| dir.id != Uuid::ZERO).map(|dir| format!("{} {}\n", dir.id, dir.path)).collect::<String>().into()
}

impl Broker {
    /// Has the file written, where it says something else. Without its only directory no node starts.
    pub(super) fn keep_dir_ids(&mut self) {
        let (dir, bytes) = (self.config.quorum.dir, encode(&self.config.broker.dirs));
        if self.dirs.len() > 1 && self.saved.get(DIR_IDS_FILE) != Some(&bytes) {
            self.store(StoreOp::Save { dir, name: DIR_IDS_FILE.to_owned(), bytes }, Pending::Small { dir });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn dirs(ids: [u8; 3]) -> Vec<LogDir> {
        ["/a", "/b with a blank", "/c"]
            .into_iter()
            .zip(ids)
            .map(|(path, id)| LogDir { path: path.to_owned(), id: Uuid([id; 16]) })
            .collect()
    }

    fn recalled(found: [u8; 3], file: &[u8]) -> Vec<u8> {
        let mut dirs = dirs(found);
        recall(&mut dirs, file);
        dirs.iter().map(|dir| dir.id.0[0]).collect()
    }

    #[test]
    fn a_directory_that_does_not_open_has_the_id_that_it_had() {
        let file = encode(&dirs([1, 2, 3]));
        assert_eq!(recalled([1, 0, 3], &file), [1, 2, 3]);
        assert_eq!(recalled([1, 9, 0], &file), [1, 9, 3], "what a directory tells itself counts");
        assert_eq!(recalled([1, 0, 2], &file), [1, 0, 2], "its disk is mounted elsewhere");
        assert_eq!(recalled([1, 0, 0], b"\xff nonsense\n/c"), [1, 0, 0]);
    }
}
