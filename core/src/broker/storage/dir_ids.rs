//! Remembers the id of each log directory by its path. A directory that fails to open cannot report
//! its id, yet the controller and the stale log file identify it by nothing else.

use super::LogManager;
use crate::broker::config::SmallFiles;
use crate::broker::context::Context;
use bytes::Bytes;
use klamm_config::LogDir;
use klamm_log::files::DIR_IDS_FILE;
use klamm_log::files::EPOCH_FILE;
use klamm_protocol::id::Uuid;

/// The last line of the file, from the loss of a directory until the logs that were lost with it
/// are recorded.
const LOST_LINE: &str = "lost\n";

/// Gives each directory without an id the one that the file has for its path, unless another
/// directory has that id now.
pub(crate) fn restore_dir_ids(dirs: &mut [LogDir], file: &[u8]) {
    for (id, path) in String::from_utf8_lossy(file).lines().filter_map(|line| line.split_once(' '))
    {
        let Some(id) = Uuid::parse(id).filter(|id| dirs.iter().all(|dir| dir.id != *id)) else {
            continue;
        };
        if let Some(dir) = dirs.iter_mut().find(|dir| dir.path == path && dir.id == Uuid::ZERO) {
            dir.id = id;
        }
    }
}

fn encode(dirs: &[LogDir]) -> Bytes {
    dirs.iter()
        .filter(|dir| dir.id != Uuid::ZERO)
        .map(|dir| format!("{} {}\n", dir.id, dir.path))
        .collect::<String>()
        .into()
}

fn content(cx: &Context, has_lost_dir: bool) -> Bytes {
    let last_line = if has_lost_dir { LOST_LINE } else { "" };
    [&encode(&cx.config().dirs)[..], last_line.as_bytes()].concat().into()
}

/// Whether an earlier process may have had a directory that is not among `dirs`.
pub(super) fn has_lost_dir(dirs: &[LogDir], files: &SmallFiles) -> bool {
    // Without both files, the directory of the metadata log is new itself.
    let Some(file) = files.get(DIR_IDS_FILE) else {
        return dirs.len() > 1 && !files.contains_key(EPOCH_FILE);
    };
    let is_present = |line: &str| dirs.iter().any(|dir| line.starts_with(&dir.id.to_string()));
    let had_these_dirs = *file == format!("{:08x}", crc32c::crc32c(&encode(dirs)));
    !had_these_dirs && (file.is_empty() || !String::from_utf8_lossy(file).lines().all(is_present))
}

impl LogManager {
    pub(crate) fn has_lost_dir(&self) -> bool {
        self.has_lost_dir
    }

    pub(crate) fn forget_lost_dir(&mut self, cx: &mut Context) {
        if std::mem::take(&mut self.has_lost_dir) {
            self.save_dir_ids(cx);
        }
    }

    /// Writes the file if it was outdated at startup. A node that has only ever had one directory
    /// needs none, since it cannot start without it.
    pub(crate) fn save_dir_ids(&mut self, cx: &mut Context) {
        let bytes = content(cx, self.has_lost_dir);
        if self.dir_ids_on_disk.as_ref().map_or(self.dirs.len() > 1, |on_disk| *on_disk != bytes) {
            self.dir_ids_file.mark_changed();
            self.write_dir_ids(cx);
        }
    }

    pub(super) fn write_dir_ids(&mut self, cx: &mut Context) {
        self.dir_ids_file.write(cx, DIR_IDS_FILE, |cx| Some(content(cx, self.has_lost_dir)));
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

    fn restored(found: [u8; 3], file: &[u8]) -> Vec<u8> {
        let mut dirs = dirs(found);
        restore_dir_ids(&mut dirs, file);
        dirs.iter().map(|dir| dir.id.0[0]).collect()
    }

    #[test]
    fn a_directory_is_lost_if_it_is_replaced_or_removed_but_not_if_one_is_added() {
        let is_lost = |now: &[LogDir], name: &str, file: Bytes| {
            has_lost_dir(now, &[(name.to_owned(), file)].into())
        };
        let all = dirs([1, 2, 3]);
        assert!(
            is_lost(&dirs([1, 9, 3]), DIR_IDS_FILE, encode(&all))
                && is_lost(&all[..1], DIR_IDS_FILE, encode(&all))
        );
        assert!(
            is_lost(&all, DIR_IDS_FILE, LOST_LINE.into()) && has_lost_dir(&all, &SmallFiles::new())
        );
        assert!(
            is_lost(&all, DIR_IDS_FILE, Bytes::new()),
            "a corrupt file cannot show that none was lost"
        );
        assert!(
            !is_lost(&all, DIR_IDS_FILE, encode(&all[..2]))
                && !is_lost(&all, EPOCH_FILE, Bytes::new())
        );
    }

    #[test]
    fn the_checksum_of_a_corrupt_file_can_show_that_no_directory_was_lost() {
        let is_lost = |now, checksums: String| {
            has_lost_dir(&dirs(now), &[(DIR_IDS_FILE.to_owned(), checksums.into())].into())
        };
        let checksum = format!("{:08x}", crc32c::crc32c(&encode(&dirs([1, 2, 3]))));
        assert!(!is_lost([1, 2, 3], checksum.clone()));
        assert!(
            is_lost([1, 9, 3], checksum.clone())
                && is_lost([1, 2, 3], format!("{checksum} 0badf00d"))
        );
    }

    #[test]
    fn a_directory_that_fails_to_open_keeps_its_id() {
        let file = encode(&dirs([1, 2, 3]));
        assert_eq!(restored([1, 0, 3], &file), [1, 2, 3]);
        assert_eq!(restored([1, 9, 0], &file), [1, 9, 3], "the id in the directory itself wins");
        assert_eq!(restored([1, 0, 2], &file), [1, 0, 2], "its disk is mounted elsewhere");
        assert_eq!(restored([1, 0, 0], b"\xff nonsense\n/c"), [1, 0, 0]);
    }
}
