//! Tells the node's own files and folders from those of other programs, which it never deletes,
//! adopts or formats over.

use super::bounds::BOUNDS_FILE;
use super::checksum;
use super::deletion::remove_folder;
use super::io::{remove_if_there, sync_dir};
use super::names::{CLEAN_FILE, GUARDS, LOCK_FILE, VERSION_FILE, offset_of};
use super::properties::MetaProperties;
use super::state_file;
use klamm_config::quorum::METADATA_FOLDER;
use klamm_metadata::controller::security::BOOTSTRAP_FILE;
use klamm_protocol::wire::records::control::FIRST_CHECKPOINT;
use klamm_sys::fs::{AnyFs, Entry};
use std::io;

/// Small files of a log directory, besides the state files and those that have a checksum.
const ROOT_FILES: [&str; 5] =
    [BOOTSTRAP_FILE, BOUNDS_FILE, CLEAN_FILE, LOCK_FILE, "cleaner-offset-checkpoint"];
/// The same in the folder of a log.
const LOG_FILES: [&str; 2] = ["partition.metadata", "repaired"];
/// What file systems, storage servers and file managers put into a new volume, and what keeps an
/// empty folder in Git.
const VOLUME_ENTRIES: [&str; 22] = [
    "#recycle",
    "#snapshot",
    "$RECYCLE.BIN",
    ".DS_Store",
    ".Spotlight-V100",
    ".TemporaryItems",
    ".Trashes",
    ".etc",
    ".fseventsd",
    ".gitignore",
    ".gitkeep",
    ".keep",
    ".snap",
    ".snapshot",
    ".snapshots",
    ".zfs",
    "@eaDir",
    "System Volume Information",
    "aquota.group",
    "aquota.user",
    "lost+found",
    "~snapshot",
];

/// Whether a folder that has only such entries counts as empty.
pub fn is_volume_entry(name: &str) -> bool {
    VOLUME_ENTRIES.contains(&name) || name.starts_with(".Trash-") || is_unlinked(name)
}

/// NFS and FUSE give such names to files that are deleted while they are open.
pub(crate) fn is_unlinked(name: &str) -> bool {
    name.starts_with(".nfs") || name.starts_with(".fuse_hidden")
}

/// The file that a temporary file or a checksum belongs to.
fn subject(name: &str) -> &str {
    checksum::subject(name).or(name.strip_suffix(".tmp")).unwrap_or(name)
}

/// Whether this is a small file of a log directory, its checksum, marker or temporary file, or a
/// guard.
pub(crate) fn is_root_file(name: &str) -> bool {
    let is_own = |name: &str| {
        ROOT_FILES.contains(&name)
            || GUARDS.contains(&name)
            || state_file::is_state_file(name)
            || checksum::covers(name)
    };
    is_own(name) || is_own(subject(name)) || state_file::is_marker(name)
}

/// The same in the folder of a log, where most files are named after an offset.
pub(crate) fn is_log_file(name: &str) -> bool {
    let is_named_after_offset = name.split(['.', '-']).next().and_then(offset_of).is_some();
    let file = subject(name);
    is_named_after_offset
        || LOG_FILES.contains(&file)
        || state_file::IN_LOG_FOLDERS.contains(&file)
        || checksum::covers(file)
}

/// Whether a folder that is named like a partition, as `photos-2024` is, has no file of a log. One
/// that cannot be listed may have some.
pub(crate) async fn holds_no_log(fs: &AnyFs, folder: &str) -> bool {
    folder != METADATA_FOLDER
        && fs
            .list(folder)
            .await
            .is_ok_and(|entries| !entries.iter().any(|entry| is_log_file(&entry.name)))
}

/// The entries that keep a directory without `meta.properties` from being formatted. What an
/// interrupted format has left does not.
pub async fn obstacles_to_format(fs: &AnyFs) -> io::Result<Vec<String>> {
    let mut obstacles = Vec::new();
    for Entry { name, is_dir, .. } in fs.list("").await? {
        let is_left_over = if is_dir && name == METADATA_FOLDER {
            fs.list(&name).await?.iter().all(|entry| subject(&entry.name) == FIRST_CHECKPOINT)
        } else {
            !is_dir
                && name != MetaProperties::FILE
                && [LOCK_FILE, BOOTSTRAP_FILE, VERSION_FILE, MetaProperties::FILE]
                    .contains(&subject(&name))
        };
        if !is_left_over && !is_volume_entry(&name) {
            obstacles.push(name);
        }
    }
    Ok(obstacles)
}

/// Removes the voters and users of an interrupted format, which may have had other options. The
/// directory must have no obstacles.
pub async fn undo_interrupted_format(fs: &AnyFs) -> io::Result<()> {
    if fs.list("").await?.iter().any(|entry| entry.name == METADATA_FOLDER) {
        remove_folder(fs, METADATA_FOLDER).await?;
    }
    remove_if_there(fs, BOOTSTRAP_FILE).await?;
    sync_dir(fs, "").await
}
