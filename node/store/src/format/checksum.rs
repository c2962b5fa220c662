//! Checksums for the small files whose formats have no room for one: Kafka's, and the compaction
//! checkpoint (docs/internals/formats.md).
//!
//! The checksum of `NAME` is the name of an empty file, `NAME.CRC.crc32c`. It is created before
//! the new content gets its name, and the old one is removed afterwards, so the directory sync of
//! the replacement covers both.

use super::io::{read_small, remove_if_there};
use super::names::{name_of, parent};
use super::properties::MetaProperties;
use klamm_config::quorum::METADATA_FOLDER;
use klamm_protocol::{probe, required};
use klamm_sys::fs::{AnyFs, Entry, Open, is_full};
use std::io;

/// Files that are rebuilt or ignored if they are corrupt.
const REPLACEABLE: [&str; 5] = [
    "leader-epoch-checkpoint",
    "compaction-checkpoint",
    "recovery-point-offset-checkpoint",
    "log-start-offset-checkpoint",
    "replication-offset-checkpoint",
];
/// Files that are the only source of their content.
const ESSENTIAL: [&str; 2] = [MetaProperties::FILE, "quorum-state"];
pub(crate) const SUFFIX: &str = ".crc32c";
/// Before format version 12. `meta.properties` keeps it: an earlier release would create that
/// checksum again before it finds that it cannot start.
pub(crate) const OLD_SUFFIX: &str = ".crc.tmp";
/// A Kafka controller can rewrite `quorum-state` without leaving any other trace. It deletes files
/// with this suffix.
const METADATA_SUFFIX: &str = ".crc.deleted";

/// How a file compares with its checksum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    Valid,
    /// It has none: Kafka or an older release wrote it.
    Unchecked,
    Corrupt,
}

/// Whether the file at `path` gets a checksum.
pub(crate) fn covers(path: &str) -> bool {
    REPLACEABLE.iter().chain(&ESSENTIAL).any(|name| *name == name_of(path))
}

/// The name or path of the file whose checksum this is; `None` for any other file.
pub(crate) fn subject(path: &str) -> Option<&str> {
    Some(split(path)?.0)
}

/// The subject of a checksum file, and the checksum in hexadecimal.
fn split(path: &str) -> Option<(&str, &str)> {
    let stem = [SUFFIX, OLD_SUFFIX, METADATA_SUFFIX].iter().find_map(|it| path.strip_suffix(it))?;
    stem.rsplit_once('.').filter(|(_, digits)| digits.len() == 8)
}

fn digits_for(path: &str, content: &[u8]) -> String {
    // Operators edit the other properties, which startup compares with the configuration.
    let properties = (path == MetaProperties::FILE)
        .then(|| MetaProperties::decode(&String::from_utf8_lossy(content)).ok())
        .flatten();
    let crc =
        crc32c::crc32c(properties.as_ref().map_or(content, |properties| &properties.directory.0));
    format!("{crc:08x}")
}

fn path_for(path: &str, content: &[u8]) -> String {
    let suffix = match path {
        MetaProperties::FILE => OLD_SUFFIX,
        _ if parent(path) == METADATA_FOLDER => METADATA_SUFFIX,
        _ => SUFFIX,
    };
    format!("{path}.{}{suffix}", digits_for(path, content))
}

/// Checksum files of one folder, by name.
#[derive(Debug, Default)]
pub(crate) struct Checksums(Vec<String>);

impl Checksums {
    pub(crate) fn among(entries: &[Entry]) -> Self {
        Self(
            entries
                .iter()
                .filter(|entry| subject(&entry.name).is_some())
                .map(|entry| entry.name.clone())
                .collect(),
        )
    }

    /// Finds those of one file. The folder is listed only if `content` has no matching checksum.
    pub(crate) async fn find(fs: &AnyFs, path: &str, content: Option<&[u8]>) -> io::Result<Self> {
        if let Some(expected) = content.map(|content| path_for(path, content))
            && fs.open(&expected, Open::Existing).await.is_ok()
        {
            return Ok(Self(vec![name_of(&expected).to_owned()]));
        }
        Ok(Self::among(&fs.list(parent(path)).await?))
    }

    /// The paths of the checksums of a file. An interrupted replacement leaves two.
    pub(crate) fn of(&self, path: &str) -> Vec<String> {
        let own = self.0.iter().filter(|name| subject(name) == Some(name_of(path)));
        own.map(|name| format!("{path}{}", &name[name_of(path).len()..])).collect()
    }

    /// The same checksums in hexadecimal.
    pub(crate) fn digits_of(&self, path: &str) -> Vec<String> {
        self.of(path).iter().filter_map(|own| Some(split(own)?.1.to_owned())).collect()
    }

    pub(crate) fn compare(&self, path: &str, content: &[u8]) -> Verdict {
        let all = self.digits_of(path);
        if all.is_empty() {
            Verdict::Unchecked
        } else if required!(FileChecksumIgnored, all.contains(&digits_for(path, content))) {
            Verdict::Valid
        } else {
            Verdict::Corrupt
        }
    }

    /// Compares a file with its checksum, and removes the checksums that an interrupted replacement
    /// has left.
    ///
    /// # Errors
    /// As the disk reports, or an essential file is corrupt.
    pub(crate) async fn verify(
        &self,
        fs: &AnyFs,
        path: &str,
        content: &[u8],
    ) -> io::Result<Verdict> {
        let verdict = self.compare(path, content);
        match verdict {
            Verdict::Valid => self.remove_outdated(fs, path, content).await?,
            Verdict::Unchecked => {}
            Verdict::Corrupt if ESSENTIAL.contains(&name_of(path)) => {
                return Err(self.refusal(path));
            }
            Verdict::Corrupt => {
                probe!("a checkpoint file was no good");
                tracing::warn!("{path} does not match its checksum; ignoring its content");
            }
        }
        Ok(verdict)
    }

    /// The error for an essential file that is corrupt.
    pub(crate) fn refusal(&self, path: &str) -> io::Error {
        io::Error::other(format!(
            "{path} does not match its checksum. Restore the file, or replace the directory as \
             after a lost disk. If you changed the file on purpose, delete {}",
            self.of(path).join(" and ")
        ))
    }

    /// Before a replacement: makes `content` valid too. Returns the earlier checksums.
    pub(crate) async fn add(fs: &AnyFs, path: &str, content: &[u8]) -> io::Result<Self> {
        let old = read_small(fs, path).await;
        let mut earlier =
            Self::find(fs, path, old.as_ref().ok().and_then(Option::as_deref)).await?;
        earlier.0.retain(|name| subject(name) == Some(name_of(path)));
        // Unchecked content must stay so until it is replaced: it may be wrong, and the new
        // checksum alone would make it corrupt.
        if !earlier.0.is_empty() || matches!(old, Ok(None)) {
            fs.open(&path_for(path, content), Open::Empty).await?;
        }
        Ok(earlier)
    }

    /// After a replacement: leaves only the checksum of `content`.
    pub(crate) async fn commit(&self, fs: &AnyFs, path: &str, content: &[u8]) -> io::Result<()> {
        if self.0.is_empty() {
            adopt(fs, path, content).await
        } else {
            self.remove_outdated(fs, path, content).await
        }
    }

    /// Undoes `add` after a failed write.
    pub(crate) async fn withdraw(&self, fs: &AnyFs, path: &str, content: &[u8]) -> io::Result<()> {
        let added = path_for(path, content);
        if self.of(path).contains(&added) { Ok(()) } else { remove_if_there(fs, &added).await }
    }

    /// Removes the checksums of a file that are not that of `content`.
    async fn remove_outdated(&self, fs: &AnyFs, path: &str, content: &[u8]) -> io::Result<()> {
        for checksum in self.of(path) {
            if checksum != path_for(path, content) {
                remove_if_there(fs, &checksum).await?;
            }
        }
        Ok(())
    }
}

/// Gives an unchecked file its checksum. On a full disk the next start tries again.
pub(crate) async fn adopt(fs: &AnyFs, path: &str, content: &[u8]) -> io::Result<()> {
    match fs.open(&path_for(path, content), Open::Empty).await {
        Err(error) if !is_full(&error) => Err(error),
        Ok(_) | Err(_) => Ok(()),
    }
}
