//! Converts a log directory from and to the format before version 12, which Apache Kafka can use
//! too. That format records no version, its state files have no header, and the names of its
//! bounds, layout and checksum files end in `.tmp`.
//!
//! Every step can be repeated. While [`CONVERTING`] exists, a directory may have files of both
//! formats, and the next start converts it again. The [`GUARDS`] exist for as long as any file may
//! have the current format.

#[cfg(test)]
mod tests;

use crate::format::bounds::BOUNDS_FILE;
use crate::format::checksum::{self, Checksums, Verdict};
use crate::format::io::{read_small, remove_if_there, sync_dir};
use crate::format::mark::take_mark;
use crate::format::names::{
    CLEAN_FILE, CLEANED, GUARDS, KAFKA_CLEAN_FILE, KAFKA_GUARD, OLD_BOUNDS_FILE, VERSION_FILE,
    is_log_folder, join, offset_of,
};
use crate::format::properties::MetaProperties;
use crate::format::replace::replace_raw;
use crate::format::state_file::{self, REQUIRED};
use crate::format::version::{self, FORMAT_VERSION};
use crate::journal::is_journal_file;
use crate::segment::layout::Layout;
use crate::tasks::at_most;
use bytes::Bytes;
use klamm_protocol::id::Offset;
use klamm_sys::fs::{AnyFs, Entry, Open, is_full};
use std::io;

/// An empty folder, which stops Kafka. Format versions 10 and 11 have it while a node runs.
const CONVERTING: &str = "journal-needs-a-newer-release.pending.tmp";
/// The suffix of a layout file: before version 12, and since.
const LAYOUT: [&str; 2] = [".layout.tmp", ".layout"];
/// The same for a checksum file.
const CHECKSUM: [&str; 2] = [checksum::OLD_SUFFIX, checksum::SUFFIX];
/// Folders that are converted at once, so that their syncs overlap.
const CONCURRENCY: usize = 16;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Direction {
    Upgrade,
    Revert,
}

/// Gives a locked directory with this [recorded](version::read) version the current format. The mark
/// of a clean shutdown survives a full disk at any step.
///
/// # Errors
/// As the disk reports, or an essential file is corrupt.
pub(crate) async fn upgrade(fs: &AnyFs, recorded: Option<u32>) -> io::Result<()> {
    let is_recorded = recorded >= Some(FORMAT_VERSION);
    let root = fs.list("").await?;
    let has_folder = |name: &str| root.iter().any(|entry| entry.is_dir && entry.name == name);
    // Without the guards, as after `klamm format`, any release may have run.
    if is_recorded && GUARDS.into_iter().all(has_folder) && !has_folder(CONVERTING) {
        return Ok(());
    }
    let steps = async {
        create_folder(fs, CONVERTING).await?;
        if !has_folder(KAFKA_CLEAN_FILE) || !has_folder(OLD_BOUNDS_FILE) {
            // An earlier release may have run since this mark was written.
            take_mark(fs, CLEAN_FILE).await?;
        }
        if bounds_file(&root) == OLD_BOUNDS_FILE {
            fs.rename(OLD_BOUNDS_FILE, BOUNDS_FILE).await?;
        }
        create_folder(fs, OLD_BOUNDS_FILE).await?;
        if !has_folder(KAFKA_CLEAN_FILE) {
            // The guard that replaces the mark is created first, so that these steps need no space.
            create_folder(fs, KAFKA_GUARD).await?;
            if has_file(&root, KAFKA_CLEAN_FILE) {
                fs.rename(KAFKA_CLEAN_FILE, CLEAN_FILE).await?;
            }
            fs.rename(KAFKA_GUARD, KAFKA_CLEAN_FILE).await?;
        }
        create_folder(fs, KAFKA_GUARD).await?;
        sync_dir(fs, "").await?;
        convert_folders(fs, Direction::Upgrade).await?;
        if !is_recorded {
            version::record(fs).await?;
        }
        fs.remove_dir(CONVERTING).await?;
        sync_dir(fs, "").await
    };
    steps.await.map_err(|error: io::Error| {
        let remedy = if is_full(&error) { "; free some space, and start again" } else { "" };
        let why = format!("upgrading to format version {FORMAT_VERSION}: {error}{remedy}");
        io::Error::new(error.kind(), why)
    })
}

/// Undoes [`upgrade`] in a locked directory that was shut down cleanly. Kafka and earlier releases
/// can then start on it.
pub(crate) async fn revert(fs: &AnyFs) -> io::Result<()> {
    if !has_file(&fs.list("").await?, CLEAN_FILE) {
        return Err(io::Error::other("it was not shut down cleanly"));
    }
    create_folder(fs, CONVERTING).await?;
    remove_if_there(fs, VERSION_FILE).await?;
    sync_dir(fs, "").await?;
    convert_folders(fs, Direction::Revert).await?;
    fs.remove_dir(OLD_BOUNDS_FILE).await?;
    if has_file(&fs.list("").await?, BOUNDS_FILE) {
        fs.rename(BOUNDS_FILE, OLD_BOUNDS_FILE).await?;
    }
    fs.remove_dir(KAFKA_CLEAN_FILE).await?;
    fs.rename(CLEAN_FILE, KAFKA_CLEAN_FILE).await?;
    fs.remove_dir(KAFKA_GUARD).await?;
    fs.remove_dir(CONVERTING).await?;
    sync_dir(fs, "").await
}

/// The name of the bounds file in a directory with these entries, in either format.
pub(crate) fn bounds_file(root: &[Entry]) -> &'static str {
    if has_file(root, OLD_BOUNDS_FILE) { OLD_BOUNDS_FILE } else { BOUNDS_FILE }
}

/// Whether this is a layout file, in either format.
pub(crate) fn is_layout_file(name: &str) -> bool {
    LAYOUT.iter().any(|suffix| name.strip_suffix(suffix).and_then(offset_of).is_some())
}

/// Opens the layout file of a segment, in either format.
pub(crate) async fn open_layout(fs: &AnyFs, folder: &str, base: Offset) -> io::Result<Layout> {
    match fs.open(&format!("{folder}/{:020}{}", base.0, LAYOUT[0]), Open::Existing).await {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            Layout::open(fs, folder, base).await
        }
        file => Ok(Layout::new(base, Some(file?))),
    }
}

/// Reads a state file in either format.
pub(crate) async fn read_state_file(fs: &AnyFs, path: &str) -> io::Result<Option<Bytes>> {
    match read_small(fs, path).await? {
        Some(file) if state_file::has_header(path, &file) => state_file::load(path, &file),
        file => Ok(file),
    }
}

fn has_file(entries: &[Entry], name: &str) -> bool {
    entries.iter().any(|entry| !entry.is_dir && entry.name == name)
}

async fn create_folder(fs: &AnyFs, name: &str) -> io::Result<()> {
    match fs.create_dir(name).await {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        outcome => outcome,
    }
}

async fn convert_folders(fs: &AnyFs, direction: Direction) -> io::Result<()> {
    let mut folders = vec![String::new()];
    for Entry { name, is_dir, .. } in fs.list("").await? {
        if is_dir && is_log_folder(&name) {
            folders.push(name);
        }
    }
    let converting = folders.into_iter().map(|folder| {
        fs.together(move |fs| async move { convert_folder(&fs, &folder, direction).await })
    });
    at_most(CONCURRENCY, converting).await.into_iter().collect()
}

async fn convert_folder(fs: &AnyFs, folder: &str, direction: Direction) -> io::Result<()> {
    let mut files = fs.list(folder).await?;
    files.retain(|entry| !entry.is_dir);
    let checksums = Checksums::among(&files);
    for Entry { name, .. } in &files {
        let path = join(folder, name);
        if state_file::is_state_file(&path) {
            match direction {
                Direction::Upgrade => add_header(fs, &path, &checksums).await?,
                Direction::Revert => remove_header(fs, &path).await?,
            }
        }
    }
    if folder.is_empty() {
        convert_markers(fs, &files, &checksums, direction).await?;
    }
    for Entry { name, .. } in &files {
        let path = join(folder, name);
        if checksum::subject(&path).is_some_and(state_file::is_state_file) {
            fs.remove_file(&path).await?;
        } else if let Some(new) = renamed(name, direction) {
            fs.rename(&path, &join(folder, &new)).await?;
        }
    }
    // Also if nothing has changed: an interrupted conversion may not have synced its changes.
    sync_dir(fs, folder).await
}

/// A required file that is lost stays so. In the old format, its checksum file shows that it has
/// existed, or an empty file stands in for it.
async fn convert_markers(
    fs: &AnyFs,
    files: &[Entry],
    checksums: &Checksums,
    direction: Direction,
) -> io::Result<()> {
    for name in REQUIRED {
        let marker = state_file::marker(name);
        if direction == Direction::Upgrade && !checksums.of(name).is_empty() {
            fs.open(&marker, Open::Empty).await?;
        } else if direction == Direction::Revert && has_file(files, &marker) {
            if !has_file(files, name) {
                replace_raw(fs, name, Bytes::new()).await?;
            }
            fs.remove_file(&marker).await?;
        }
    }
    Ok(())
}

/// A file that does not match its checksum file gets a header that it does not match either.
async fn add_header(fs: &AnyFs, path: &str, checksums: &Checksums) -> io::Result<()> {
    let Some(content) = read_small(fs, path).await? else { return Ok(()) };
    if state_file::has_header(path, &content) {
        return Ok(());
    }
    let file = match checksums.compare(path, &content) {
        Verdict::Valid | Verdict::Unchecked => state_file::with_header(path, content),
        Verdict::Corrupt if state_file::is_essential(path) => return Err(checksums.refusal(path)),
        Verdict::Corrupt => match &checksums.digits_of(path)[..] {
            [digits] => state_file::encode(path, digits, &content),
            _ => state_file::encode(path, "????????", &content),
        },
    };
    replace_raw(fs, path, file).await
}

async fn remove_header(fs: &AnyFs, path: &str) -> io::Result<()> {
    match state_file::read(fs, path).await? {
        Some(content) => replace_raw(fs, path, content).await,
        None => remove_if_there(fs, path).await,
    }
}

/// The name of a file in the other format, if it has another there.
fn renamed(name: &str, direction: Direction) -> Option<String> {
    let swap = |name: &str, [old, new]: [&str; 2]| {
        let (from, to) = if direction == Direction::Upgrade { (old, new) } else { (new, old) };
        Some(format!("{}{to}", name.strip_suffix(from)?))
    };
    if let Some(subject) = checksum::subject(name) {
        swap(name, CHECKSUM)
            .filter(|_| checksum::covers(subject) && subject != MetaProperties::FILE)
    } else if is_layout_file(name) {
        swap(name, LAYOUT)
    } else if let Some(layout) = name.strip_suffix(CLEANED).filter(|name| is_layout_file(name)) {
        Some(swap(layout, LAYOUT)? + CLEANED)
    } else if is_journal_file(name) {
        // Before version 10. A directory that is reverted has no journal.
        swap(name, [".tmp", ".wal"])
    } else {
        None
    }
}
