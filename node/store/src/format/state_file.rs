//! The format of the small files that hold klamm's own state (docs/internals/formats.md).
//!
//! A header line has the file's name, the header's version and the CRC-32C of the content. The
//! store adds it when it saves a file and verifies it at startup, so the broker sees only content.
//!
//! ```text
//! klamm broker-epoch 1 2ee0fd66
//! 15 Fsync
//! ```

use super::io::read_small;
use super::names::{VERSION_FILE, name_of};
use bytes::Bytes;
use klamm_log::files::{
    CATCH_UP_FILE, DIR_IDS_FILE, EPOCH_FILE, PENDING_MOVES_FILE, SCRUB_POSITION_FILE,
    STALE_LOGS_FILE,
};
use klamm_log::log::repair::REPAIR_MARKER_FILE;
use klamm_protocol::{probe, required};
use klamm_sys::fs::{AnyFs, Open, is_full};
use std::io;

/// What the store does with a corrupt file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum IfCorrupt {
    /// The directory does not open: nothing else has the file's content.
    Refuse,
    /// The file counts as absent.
    Ignore,
    /// The file counts as empty, because its absence would mean that all is well.
    Empty,
    /// The checksum of the lost content stands in for it. The broker may be able to rebuild that.
    Checksum,
}

const FLOOR_FILE: &str = "recovery-floor";
/// The state files in the folder of a log. The others are in the root.
pub(crate) const IN_LOG_FOLDERS: [&str; 2] = [FLOOR_FILE, REPAIR_MARKER_FILE];

const FILES: [(&str, IfCorrupt); 9] = [
    (VERSION_FILE, IfCorrupt::Refuse),
    (STALE_LOGS_FILE, IfCorrupt::Refuse),
    (FLOOR_FILE, IfCorrupt::Refuse),
    (EPOCH_FILE, IfCorrupt::Ignore),
    (PENDING_MOVES_FILE, IfCorrupt::Ignore),
    (SCRUB_POSITION_FILE, IfCorrupt::Ignore),
    (CATCH_UP_FILE, IfCorrupt::Empty),
    (REPAIR_MARKER_FILE, IfCorrupt::Empty),
    (DIR_IDS_FILE, IfCorrupt::Checksum),
];

/// Files that the broker never removes. Once one is saved, an empty marker tells its loss from a
/// node that has never had it. A lost file counts as empty.
pub(crate) const REQUIRED: [&str; 2] = [CATCH_UP_FILE, DIR_IDS_FILE];
const MARKER_SUFFIX: &str = ".required";
const PROGRAM: &str = "klamm";
const CHECKSUM_DIGITS: usize = 8;

fn if_corrupt(path: &str) -> Option<IfCorrupt> {
    let file = if IN_LOG_FOLDERS.contains(&name_of(path)) { name_of(path) } else { path };
    FILES.iter().find(|(name, _)| *name == file).map(|(_, action)| *action)
}

pub(crate) fn is_state_file(path: &str) -> bool {
    if_corrupt(path).is_some()
}

/// Whether a directory does not open if this file is corrupt.
pub(crate) fn is_essential(path: &str) -> bool {
    if_corrupt(path) == Some(IfCorrupt::Refuse)
}

/// The bytes on disk of a small file with this content. Only state files have a header.
#[must_use]
pub fn with_header(path: &str, content: Bytes) -> Bytes {
    if is_state_file(path) { encode(path, &checksum(&content), &content) } else { content }
}

pub(crate) fn encode(path: &str, checksum: &str, content: &[u8]) -> Bytes {
    [prefix(path).as_bytes(), checksum.as_bytes(), b"\n", content].concat().into()
}

/// The header up to the checksum.
fn prefix(path: &str) -> String {
    format!("{PROGRAM} {} 1 ", name_of(path))
}

fn checksum(content: &[u8]) -> String {
    format!("{:08x}", crc32c::crc32c(content))
}

/// Whether a file begins with a header, even if one of its bytes is corrupt.
pub(crate) fn has_header(path: &str, file: &[u8]) -> bool {
    let prefix = prefix(path);
    prefix.bytes().zip(file).filter(|(expected, byte)| expected == *byte).count() + 1
        >= prefix.len()
}

/// The checksum in the header, and the content. Neither is verified.
fn split<'a>(path: &str, file: &'a [u8]) -> Option<(&'a [u8], &'a [u8])> {
    let (checksum, rest) = file.get(prefix(path).len()..)?.split_at_checked(CHECKSUM_DIGITS)?;
    Some((checksum, rest.get(1..)?))
}

/// The content of a state file; `None` if it is corrupt.
pub(crate) fn decode<'a>(path: &str, file: &'a [u8]) -> Option<&'a [u8]> {
    let (_, content) = split(path, file)?;
    required!(StateFileUnverified, encode(path, &checksum(content), content) == file)
        .then_some(content)
}

/// The content of a state file, or what stands in for it if it is corrupt.
///
/// # Errors
/// An essential file is corrupt.
pub(crate) fn load(path: &str, file: &Bytes) -> io::Result<Option<Bytes>> {
    if let Some(content) = decode(path, file) {
        return Ok(Some(file.slice_ref(content)));
    }
    let substitute = match if_corrupt(path).expect("it is a state file") {
        IfCorrupt::Refuse => {
            return Err(io::Error::other(format!(
                "{path} does not match its checksum. Restore the file, or replace the directory \
                 as after a lost disk"
            )));
        }
        IfCorrupt::Ignore => None,
        IfCorrupt::Empty => Some(Bytes::new()),
        IfCorrupt::Checksum => Some(original_checksum(path, file).unwrap_or_default()),
    };
    probe!("a checkpoint file was no good");
    tracing::warn!("{path} does not match its checksum; ignoring its content");
    Ok(substitute)
}

/// The checksum of the content that a corrupt file had. Damage to the content changes most digits
/// of its checksum, so if at most one differs, the damage is in the header.
fn original_checksum(path: &str, file: &[u8]) -> Option<Bytes> {
    let (stated, content) = split(path, file)?;
    let actual = checksum(content);
    let differing = actual.bytes().zip(stated).filter(|(actual, stated)| actual != *stated).count();
    Some(if differing <= 1 { actual.into() } else { Bytes::copy_from_slice(stated) })
}

/// The files in the root of a directory that keep it from opening if they are corrupt.
pub const ESSENTIAL_FILES: [&str; 2] = [VERSION_FILE, STALE_LOGS_FILE];

/// Whether a state file has a header, and does not match it.
#[must_use]
pub fn is_corrupt(path: &str, file: &[u8]) -> bool {
    has_header(path, file) && decode(path, file).is_none()
}

/// Reads and [loads](load) a state file; `None` if it is absent.
pub(crate) async fn read(fs: &AnyFs, path: &str) -> io::Result<Option<Bytes>> {
    read_small(fs, path).await?.map_or(Ok(None), |file| load(path, &file))
}

/// The marker of one of the [`REQUIRED`] files.
pub(crate) fn marker(name: &str) -> String {
    format!("{name}{MARKER_SUFFIX}")
}

pub(crate) fn is_marker(name: &str) -> bool {
    name.strip_suffix(MARKER_SUFFIX).is_some_and(|name| REQUIRED.contains(&name))
}

/// Creates the marker of a file that exists, if it needs one. On a full disk, the next save or
/// start tries again.
pub(crate) async fn mark_required(fs: &AnyFs, path: &str) -> io::Result<()> {
    if !REQUIRED.contains(&path) {
        return Ok(());
    }
    match fs.open(&marker(path), Open::New).await {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists && !is_full(&error) => {
            Err(error)
        }
        Ok(_) | Err(_) => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CONTENT: &[u8] = b"15 Fsync\n";

    fn with_one_flip(path: &str) -> impl Iterator<Item = Bytes> {
        let file = with_header(path, CONTENT.into());
        (0..8 * file.len()).map(move |bit| {
            let mut flipped = file.to_vec();
            flipped[bit / 8] ^= 1 << (bit % 8);
            flipped.into()
        })
    }

    #[test]
    fn only_state_files_have_a_header() {
        assert_eq!(
            with_header(EPOCH_FILE, CONTENT.into()),
            "klamm broker-epoch 1 2ee0fd66\n15 Fsync\n"
        );
        assert_eq!(with_header("__cluster_metadata-0/quorum-state", CONTENT.into()), CONTENT);
        assert_eq!(with_header("photos-2024/format-version", CONTENT.into()), CONTENT);
    }

    #[test]
    fn a_flipped_truncated_or_misnamed_file_is_corrupt() {
        for (path, _) in FILES {
            let file = with_header(path, CONTENT.into());
            assert_eq!(decode(path, &file), Some(CONTENT));
            assert!((0..file.len()).all(|len| decode(path, &file[..len]).is_none()), "{path}");
            for flipped in with_one_flip(path) {
                assert_eq!((decode(path, &flipped), has_header(path, &flipped)), (None, true));
            }
        }
        assert_eq!(decode(DIR_IDS_FILE, &with_header(PENDING_MOVES_FILE, CONTENT.into())), None);
    }

    #[test]
    fn each_file_has_its_substitute_wherever_the_damage_is() {
        let substitutes = [
            ("void-logs", None),
            ("__cluster_metadata-0/recovery-floor", None),
            ("format-version", None),
            ("broker-epoch", Some(None)),
            ("pending-moves", Some(None)),
            ("scrub-position", Some(None)),
            ("catch-up-checkpoint", Some(Some(Bytes::new()))),
            ("t-0/incomplete-after-repair", Some(Some(Bytes::new()))),
            ("directory-ids", Some(Some(checksum(CONTENT).into()))),
        ];
        for (path, expected) in substitutes {
            for flipped in with_one_flip(path) {
                assert_eq!(load(path, &flipped).ok(), expected, "{flipped:?}");
            }
        }
    }

    #[test]
    fn directory_ids_that_lost_their_last_line_keep_the_checksum_of_all_lines() {
        let file = with_header(DIR_IDS_FILE, "a /a\nlost\n".into());
        let substitute = load(DIR_IDS_FILE, &file.slice(..file.len() - 5)).unwrap();
        assert_eq!(substitute.unwrap(), checksum(b"a /a\nlost\n"));
    }
}
