//! Kafka's checkpoint files: one offset for each log of a directory (`OffsetCheckpointFile`).

use bytes::Bytes;
use klamm_protocol::id::{LeaderEpoch, Offset};
use std::collections::BTreeMap;
use std::fmt::Write as _;

/// The high watermark of each log.
pub const HIGH_WATERMARKS_FILE: &str = "replication-offset-checkpoint";
/// The start offset of each log, unless it is the base offset of the first segment.
pub const START_OFFSETS_FILE: &str = "log-start-offset-checkpoint";

/// The last epoch and end offset of a metadata log that was dropped as corrupt. The file exists
/// until the log is re-replicated that far.
pub const RECOVERY_FLOOR_FILE: &str = "__cluster_metadata-0/recovery-floor";
/// The name under which the store reports the last epoch and end offset to which the metadata log
/// was synced. It is not a file.
pub const SYNCED_METADATA: &str = "__cluster_metadata-0/synced";

/// The text for the last epoch and end offset of a log.
#[must_use]
pub fn encode_tail((epoch, end): (LeaderEpoch, Offset)) -> Bytes {
    format!("0\n{epoch} {end}\n").into()
}

/// Reads that text; `None` if it is malformed.
#[must_use]
pub fn decode_tail(bytes: &[u8]) -> Option<(LeaderEpoch, Offset)> {
    let (epoch, end) =
        str::from_utf8(bytes).ok()?.strip_prefix("0\n")?.strip_suffix('\n')?.split_once(' ')?;
    Some((LeaderEpoch(epoch.parse().ok()?), Offset(end.parse().ok()?)))
}

/// The text of a file with an offset for each log folder: the version, the count, and one
/// `topic partition offset` per line.
///
/// # Panics
/// If a folder is not named `topic-partition`.
#[must_use]
pub fn encode(offsets: &BTreeMap<String, Offset>) -> String {
    let mut text = format!("0\n{}\n", offsets.len());
    for (folder, offset) in offsets {
        let (topic, partition) =
            folder.rsplit_once('-').expect("a log's folder is topic-partition");
        writeln!(text, "{topic} {partition} {offset}").expect("writing to a String cannot fail");
    }
    text
}

/// Parses that text. `None` if it is malformed.
#[must_use]
pub fn decode(text: &str) -> Option<BTreeMap<String, Offset>> {
    let mut lines = text.lines();
    if lines.next()? != "0" {
        return None;
    }
    let count: usize = lines.next()?.parse().ok()?;
    let mut offsets = BTreeMap::new();
    for line in lines {
        let mut words = line.split_whitespace();
        let (topic, partition, offset) = (words.next()?, words.next()?, words.next()?);
        // It would be read as the end of the topic's name, and be written back as a line that
        // cannot be read.
        if partition.contains('-') {
            return None;
        }
        offsets.insert(format!("{topic}-{partition}"), Offset(offset.parse().ok()?));
    }
    (offsets.len() == count).then_some(offsets)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checkpoints_round_trip_and_reject_malformed_text() {
        let offsets =
            BTreeMap::from([("a-b-0".to_owned(), Offset(7)), ("t-12".to_owned(), Offset(1 << 40))]);
        assert_eq!(decode(&encode(&offsets)), Some(offsets));
        for text in ["", "1\n0\n", "0\n2\na 0 1\n", "0\n1\na 0\n", "0\n1\na 0 x\n", "0\n1\na - 7\n"]
        {
            assert_eq!(decode(text), None, "{text:?}");
        }
    }
}
