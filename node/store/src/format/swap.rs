//! The last step of compaction: atomically replaces old segments with the compacted one.
//!
//! ```text
//!   X.log.cleaned, X.index.cleaned, X.timeindex.cleaned, durable ─► rename X.log.cleaned to X.END.swap (commit point)
//!   ─► delete the old segments from X up to END, except X.log ─► rename X.END.swap to X.log, and rename the indexes
//! ```
//!
//! Each arrow is a directory sync. If recovery finds X.END.swap, it completes the remaining steps;
//! otherwise it deletes the `.cleaned` files. The name gives the range to replace, because the new
//! segment may end earlier than the old ones or be empty. Kafka's `.swap` name has no end offset,
//! so Kafka leaves such segments behind.
//!
//! A separate file in the log's directory records that the log is compacted. It is durable before
//! the first gap is; without it, a gap means a crash or corruption. It also holds the offset up to
//! which the log is compacted (Kafka's `cleaner-offset-checkpoint`), which is lowered before a
//! truncation.

use super::checksum::{Checksums, Verdict};
use super::deletion::log_deletion;
use super::io::{read_small, remove_if_there, sync_dir};
use super::names::{CLEANED, COMPACTED_FILE, Kind, SWAP};
use super::replace::replace;
use klamm_protocol::id::Offset;
use klamm_protocol::mutant;
use klamm_sys::fs::AnyFs;
use std::io;

/// Where a file of a segment is before it gets its name.
pub(crate) fn cleaned_path(kind: Kind, folder: &str, base: Offset) -> String {
    format!("{}{CLEANED}", kind.path(folder, base))
}

fn swap_path(folder: &str, base: Offset, end: Offset) -> String {
    format!("{folder}/{:020}.{:020}{SWAP}", base.0, end.0)
}

/// Decides that the cleaned segment at `base`, whose files are durable, takes the place of all up
/// to `end`.
pub(crate) async fn decide(fs: &AnyFs, folder: &str, base: Offset, end: Offset) -> io::Result<()> {
    mutant!(SwapUnsure, return Ok(()));
    fs.rename(&cleaned_path(Kind::Log, folder, base), &swap_path(folder, base, end)).await?;
    // Its kind is hidden: it is not known whether this is decided, full disk or not.
    sync_dir(fs, folder).await.map_err(|error| io::Error::other(format!("sync: {error}")))
}

/// Carries out what was decided, or what is left of it. `sources` are the segments from `base` up
/// to `end`, as far as they are there.
pub(crate) async fn carry_out(
    fs: &AnyFs,
    folder: &str,
    base: Offset,
    end: Offset,
    sources: &[Offset],
) -> io::Result<()> {
    log_deletion(
        folder,
        sources.iter().copied(),
        format_args!("compaction has copied the retained records to a new segment {base}"),
    );
    for source in sources.iter().rev() {
        for kind in Kind::ALL {
            // Until the new one has its name, the swap stands for it.
            if *source != base || kind != Kind::Log {
                remove_if_there(fs, &kind.path(folder, *source)).await?;
            }
        }
    }
    sync_dir(fs, folder).await?;
    for kind in [Kind::Offsets, Kind::Times, Kind::Layout] {
        match fs.rename(&cleaned_path(kind, folder, base), &kind.path(folder, base)).await {
            // The segment needs no such file, or recovery has removed it and rebuilds it.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            outcome => outcome?,
        }
    }
    let swap = swap_path(folder, base, end);
    mutant!(SwapUnsure, let swap = cleaned_path(Kind::Log, folder, base));
    fs.rename(&swap, &Kind::Log.path(folder, base)).await?;
    sync_dir(fs, folder).await
}

/// The record of a log's gaps; `None` if it has none.
///
/// # Errors
/// As the disk reports; `InvalidData` if the file is corrupt.
pub(crate) async fn read_compacted(fs: &AnyFs, folder: &str) -> io::Result<Option<Compacted>> {
    let path = format!("{folder}/{COMPACTED_FILE}");
    let Some(bytes) = read_small(fs, &path).await? else { return Ok(None) };
    let verdict = Checksums::find(fs, &path, Some(&bytes)).await?.compare(&path, &bytes);
    Compacted::decode(&bytes, verdict).map(Some).ok_or_else(|| io::ErrorKind::InvalidData.into())
}

/// Says that durably.
pub(crate) async fn save_compacted(
    fs: &AnyFs,
    folder: &str,
    compacted: Compacted,
) -> io::Result<()> {
    replace(fs, &format!("{folder}/{COMPACTED_FILE}"), compacted.encode().into()).await
}

/// What compaction has done to a log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Compacted {
    /// Segments that end at or below may end before the next one begins. (Within a segment there
    /// may be gaps anywhere: a follower's log has its leader's.)
    pub(crate) gaps_below: Offset,
    /// Below here it was cleaned.
    pub(crate) clean_below: Offset,
}

impl Compacted {
    /// Whether compaction may have removed the last batches before the segment at `base`.
    pub(crate) fn allows_gap_before(compacted: Option<Self>, base: Offset) -> bool {
        compacted.is_some_and(|compacted| base <= compacted.gaps_below)
    }

    /// Of what is left when the log is cut so that the segment that begins at `base` is the last
    /// one.
    pub(crate) fn cut(self, base: Offset) -> Self {
        Self { gaps_below: self.gaps_below.min(base), clean_below: self.clean_below.min(base) }
    }

    fn encode(self) -> String {
        format!("0\n{} {}\n", self.gaps_below, self.clean_below)
    }

    /// The cleaned offset decides which aborted transactions are forgotten, so it counts only with
    /// a valid checksum.
    pub(crate) fn decode(bytes: &[u8], verdict: Verdict) -> Option<Self> {
        let (gaps, clean) =
            str::from_utf8(bytes).ok()?.strip_prefix("0\n")?.strip_suffix('\n')?.split_once(' ')?;
        let (gaps_below, clean_below) = (Offset(gaps.parse().ok()?), Offset(clean.parse().ok()?));
        match verdict {
            Verdict::Valid => Some(Self { gaps_below, clean_below }),
            Verdict::Unchecked => Some(Self { gaps_below, clean_below: Offset::ZERO }),
            Verdict::Corrupt => None,
        }
    }
}
