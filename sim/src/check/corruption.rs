//! Injected corruption, and the reports that it explains.

use super::ELECTION_FILE;
use klamm_config::quorum::METADATA_FOLDER;
use klamm_log::log::checkpoint::RECOVERY_FLOOR_FILE;
use klamm_protocol::id::Offset;
use klamm_store::{MetaProperties, VERSION_FILE};
use std::collections::BTreeMap;
use std::ops::Range;

/// A node must refuse to start if one of these is corrupt in the directory of its metadata log, or
/// if the last names a newer format.
pub(crate) const ESSENTIAL_FILES: [&str; 5] =
    [ELECTION_FILE, RECOVERY_FLOOR_FILE, "void-logs", MetaProperties::FILE, VERSION_FILE];

/// Reports that name no log, and the faults that can cause each. No crash can: files are replaced
/// atomically, and frames are synced in order.
const CAUSES: [(&str, &[&str]); 10] = [
    ("a log has lost the producers of its deleted segments", &["spoil"]),
    ("a checkpoint file was no good", &["spoil"]),
    ("a producer snapshot was no good", &["spoil"]),
    ("a metadata snapshot is corrupt at startup", &["spoil"]),
    ("a metadata snapshot is found corrupt while it is sent", &["spoil"]),
    ("a journal has a corrupt frame", &[]),
    ("a fetched snapshot is corrupt", &["garble"]),
    ("a fetched producer snapshot is corrupt", &["garble"]),
    ("a fetched batch of the metadata log is corrupt", &["garble"]),
    ("a fetched batch is corrupt", &["garble"]),
];

/// Injected corruption of one replica.
#[derive(Debug)]
pub(crate) struct Corruption {
    pub(crate) folder: String,
    /// The offsets of the batches that can be read wrongly.
    pub(crate) offsets: Range<Offset>,
}

/// Whether a log message says that some log of its node is corrupt.
pub(crate) fn reports_corruption(text: &str) -> bool {
    text.contains("is corrupt at offset")
}

/// Whether a log message is about the log in this folder.
pub(crate) fn names_log(text: &str, folder: &str) -> bool {
    text.split([' ', ':']).any(|word| word == folder)
        || (folder == METADATA_FOLDER && text.starts_with("the metadata log"))
}

/// A report among a run's probes that none of its faults explains. `faults` says how often each was
/// planned and took effect.
pub(crate) fn unexplained(
    probes: &BTreeMap<&str, u64>,
    faults: &BTreeMap<&str, (u64, u64)>,
) -> Option<String> {
    let took_effect = |fault: &&str| faults.get(fault).is_some_and(|(_, count)| *count > 0);
    let (report, _) = CAUSES
        .iter()
        .find(|(report, causes)| probes.contains_key(report) && !causes.iter().any(took_effect))?;
    Some(format!("corruption was reported although none was injected: {report}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_corrupt_file_needs_a_fault_that_took_effect() {
        let is_violation =
            |fault| unexplained(&[(CAUSES[0].0, 1)].into(), &[fault].into()).is_some();
        assert_eq!(
            [("spoil", (1, 1)), ("spoil", (1, 0)), ("rot", (1, 1))].map(is_violation),
            [false, true, true]
        );
    }
}
