//! The first violation of a run: its time, partition, node and evidence.

use super::data::RunInfo;
use super::recording::Recording;
use crate::workload::partition_name;
use klamm_checker::history::{Key, Offset, Op, Value};

/// The minimal evidence of an anomaly in a history.
#[derive(Clone, Debug, Default)]
pub struct Witness {
    /// The key of the affected partition.
    pub key: Option<Key>,
    /// The affected offsets.
    pub offsets: Vec<Offset>,
    /// The affected values.
    pub values: Vec<Value>,
    /// The entries of the history that show it.
    pub ops: Vec<Op>,
}

/// The first violation of a run.
#[derive(Debug)]
pub(super) struct Finding {
    /// When it became observable.
    pub(super) at: u64,
    pub(super) what: String,
    /// The index of the affected partition.
    pub(super) partition: Option<usize>,
    pub(super) node: Option<u32>,
}

impl Finding {
    pub(super) fn of(recording: &Recording, info: &RunInfo) -> Option<Self> {
        // A violation that the runner or the oracle detects ends the run, but a client may have
        // detected one earlier.
        let (at, what, key) = if let Some((at, what)) = recording.client_violation.clone() {
            (at, what, None)
        } else {
            let witness = info.witness.as_ref();
            let shown = witness.and_then(|witness| witness.ops.iter().map(|op| op.time).max());
            // A violation ends its run, unless only the complete history reveals it.
            let at = shown.unwrap_or(recording.now.max(info.virtual_ns));
            (at, info.violations.first()?.clone(), witness.and_then(|witness| witness.key))
        };
        let partition =
            key.and_then(|key| track_of_key(recording, key)).or_else(|| track_in(recording, &what));
        Some(Self { at, partition, node: number_after(&what, "node "), what })
    }
}

/// The partition that stands for a key of the history.
pub(super) fn track_of_key(recording: &Recording, key: Key) -> Option<usize> {
    let folder = partition_name(key);
    recording.tracks.iter().rposition(|track| track.name == folder)
}

/// The first partition that a text mentions, by name or by keyword.
fn track_in(recording: &Recording, text: &str) -> Option<usize> {
    let named = |number: &usize| {
        position_of(text, recording.tracks[*number].name.split(' ').next().unwrap_or_default())
    };
    let first = (0..recording.tracks.len())
        .filter(|number| named(number).is_some())
        .min_by_key(|number| (named(number), usize::MAX - number));
    let by_word = || {
        let description = [
            ("idempotent producer", "sequences-0"),
            ("metadata", "__cluster_metadata-0"),
            ("quorum", "__cluster_metadata-0"),
        ];
        let (_, name) = description.iter().find(|(word, _)| text.contains(word))?;
        recording.tracks.iter().rposition(|track| track.name == *name)
    };
    first.or_else(by_word)
}

/// The position of `name` in `text` as a whole word.
fn position_of(text: &str, name: &str) -> Option<usize> {
    let is_part = |letter: char| letter.is_alphanumeric() || letter == '_' || letter == '-';
    let is_whole_word = |at: &usize| {
        let before = text[..*at].chars().next_back();
        let behind = text[at + name.len()..].chars().next();
        !before.is_some_and(is_part) && !behind.is_some_and(is_part)
    };
    text.match_indices(name).map(|(at, _)| at).find(is_whole_word)
}

/// Whether `text` mentions the partition `name`.
pub(super) fn names(text: &str, name: &str) -> bool {
    position_of(text, name).is_some()
}

fn number_after(text: &str, word: &str) -> Option<u32> {
    let at = text.find(word)? + word.len();
    let digits: String = text[at..].chars().take_while(char::is_ascii_digit).collect();
    digits.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::{names, number_after};

    #[test]
    fn names_match_only_whole_words() {
        assert!(names("invariant: node 2: t1-0: the high watermark goes back", "t1-0"));
        assert!(!names("t1-01 and at1-0 and t1-0-x", "t1-0"));
        assert_eq!(number_after("invariant: node 12: t1-0", "node "), Some(12));
        assert_eq!(number_after("key 3: a gap", "key "), Some(3));
        assert_eq!(number_after("no node there", "node "), None);
    }
}
