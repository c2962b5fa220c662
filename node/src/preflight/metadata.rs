//! Finds unsupported records and features in what a start would replay: the newest complete snapshot and the metadata log after it.

use super::names;
use bytes::Bytes;
use klamm_core::config::quorum::METADATA_FOLDER;
use klamm_core::controller::features::SUPPORTED;
use klamm_core::id::Offset;
use klamm_core::log::snapshot::SnapshotId;
use klamm_core::wire::batch::{Batch, BatchHeader, HEADER_BYTES};
use klamm_core::wire::record::Records;
use klamm_core::wire::records::control::ControlRecord;
use klamm_core::wire::records::metadata::{MetadataRecord, SecurityRecord};
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{BufReader, Read, Seek as _, SeekFrom};
use std::path::Path;

/// A longer batch is taken for a corrupt length. Kafka writes at most 8 MiB.
const BATCH_BYTES_MAX: usize = 64 << 20;

/// One line for each kind of unsupported record and each unsupported feature in the metadata log's folder.
pub(super) fn unsupported(folder: &Path) -> Vec<String> {
    let files = names(folder);
    let (mut scan, from) = files.iter().rev().find_map(|name| snapshot(folder, name)).unwrap_or((Scan::default(), Offset::ZERO));
    let segments: Vec<(i64, &String)> = files.iter().filter_map(|name| Some((name.strip_suffix(".log")?.parse().ok()?, name))).collect();
    let first = segments.iter().rposition(|(base, _)| *base <= from.0).unwrap_or(0);
    for (base, name) in &segments[first..] {
        let path = folder.join(name);
        let indexed = indexed_position(&path.with_extension("index"), from.0.saturating_sub(*base));
        // The index is only a hint: it counts if a valid batch that is early enough starts there.
        let is_usable = batches(&path, indexed).next().is_some_and(|batch| batch.header().base_offset <= from);
        for batch in batches(&path, if is_usable { indexed } else { 0 }).filter(|batch| batch.header().base_offset >= from) {
            scan.read(&batch, name);
        }
    }
    scan.findings()
}

/// Scans the file if it is a complete snapshot, and returns the offset where it ends.
fn snapshot(folder: &Path, name: &str) -> Option<(Scan, Offset)> {
    // The snapshot at offset 0 comes from a format, and only its voters are used.
    let id = SnapshotId::of_file(&format!("{METADATA_FOLDER}/{name}")).filter(|id| id.end > Offset::ZERO)?;
    let mut scan = Scan::default();
    let last = batches(&folder.join(name), 0).inspect(|batch| scan.read(batch, name)).last().filter(|batch| batch.header().is_control())?;
    let is_complete = ControlRecord::all(&last).ok()?.iter().any(|record| matches!(record, ControlRecord::SnapshotFooter(_)));
    is_complete.then_some((scan, id.end))
}

/// The position of the last index entry before `relative_offset`, or 0.
fn indexed_position(index: &Path, relative_offset: i64) -> u64 {
    let entries = if relative_offset > 0 { fs::read(index).unwrap_or_default() } else { Vec::new() };
    let entries = entries.as_chunks::<8>().0.iter().map(|entry| u64::from_be_bytes(*entry));
    let before = entries.filter(|entry| i64::try_from(entry >> 32).is_ok_and(|offset| offset < relative_offset));
    before.max().map_or(0, |entry| entry & u64::from(u32::MAX))
}

/// The batches of a file from `position` up to the first one that is torn or corrupt.
fn batches(path: &Path, position: u64) -> impl Iterator<Item = Batch> + use<> {
    let open = File::open(path).and_then(|mut file| file.seek(SeekFrom::Start(position)).map(|_| BufReader::new(file)));
    let mut file = open.ok();
    std::iter::from_fn(move || next_batch(file.as_mut()?))
}

fn next_batch(file: &mut impl Read) -> Option<Batch> {
    let mut bytes = vec![0; HEADER_BYTES];
    file.read_exact(&mut bytes).ok()?;
    let length = usize::try_from(BatchHeader::read(&bytes).ok()?.bytes).ok().filter(|length| *length <= BATCH_BYTES_MAX)?;
    bytes.resize(length, 0);
    file.read_exact(&mut bytes[HEADER_BYTES..]).ok()?;
    Batch::first(&Bytes::from(bytes)).ok()
}

/// What the records read so far amount to.
#[derive(Default)]
struct Scan {
    /// The finalized feature levels.
    features: BTreeMap<String, i16>,
    /// Each kind of unsupported record, and the file in which it was first seen.
    records: BTreeMap<String, String>,
}

impl Scan {
    fn read(&mut self, batch: &Batch, file: &str) {
        if batch.header().is_control() {
            return;
        }
        let records = Records::of(batch, BATCH_BYTES_MAX).into_iter().flatten().map_while(Result::ok);
        for value in records.filter_map(|record| record.payload.value) {
            match MetadataRecord::decode(value.clone()) {
                Ok(MetadataRecord::FeatureLevel(feature)) => drop(self.features.insert(feature.name, feature.feature_level)),
                Err(_) if SecurityRecord::decode(value.clone()).is_ok() => {}
                Ok(MetadataRecord::BeginTransaction(_) | MetadataRecord::EndTransaction(_) | MetadataRecord::AbortTransaction(_))
                | Err(_) => {
                    self.records.entry(describe(&value)).or_insert_with(|| file.to_owned());
                }
                Ok(_) => {}
            }
        }
    }

    fn findings(self) -> Vec<String> {
        let is_supported =
            |name: &str, level: i16| SUPPORTED.iter().any(|(ours, min, max)| *ours == name && (*min..=*max).contains(&level));
        let features = self.features.into_iter().filter(|(name, level)| *level != 0 && !is_supported(name, *level));
        let features = features.map(|(name, level)| format!("the feature {}={level}", name.escape_debug()));
        self.records.into_iter().map(|(what, file)| format!("{what} ({METADATA_FOLDER}/{file})")).chain(features).collect()
    }
}

/// Names a record by the type in its frame: frame version, type and version, one byte each for all of Kafka's types.
fn describe(value: &[u8]) -> String {
    let what = match value {
        [1, 10 | 26, ..] => "delegation tokens",
        [1, 21, ..] => "the state of a ZooKeeper migration",
        [1, 23..=25, ..] => "a metadata transaction",
        [1, kind, version, ..] => return format!("a metadata record of type {kind}, version {version}"),
        _ => "a metadata record in an unknown format",
    };
    what.to_owned()
}
