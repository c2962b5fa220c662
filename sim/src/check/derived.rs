//! Derived state must match a replay of the log: what recovery reports each time a log opens, and
//! the indexes and producer snapshots at the end of a run.

use crate::world::disk::Disk;
use bytes::Buf;
use klamm_log::log::Recovered;
use klamm_log::log::producers::{BatchMetadata, Producers};
use klamm_metadata::invariant::Verdict;
use klamm_protocol::collections::{SortedMap, SortedSet};
use klamm_protocol::id::Offset;
use klamm_protocol::time::Timestamp;
use klamm_protocol::wire::batch::{Batch, BatchHeader};

const OFFSET_ENTRY: usize = 8;
const TIME_ENTRY: usize = 12;

/// What is wrong with the indexes and the producer snapshots on this disk.
#[must_use]
pub fn violations(disk: &Disk) -> Vec<String> {
    let paths: Vec<String> = disk.files().into_iter().map(|(path, _)| path).collect();
    // The indexes of a cleaned segment get their names before it does.
    let replaced: Vec<&str> = paths
        .iter()
        .filter_map(|path| Some(path.strip_suffix(".swap")?.rsplit_once('.')?.0))
        .collect();
    let stays =
        |path: &&String| path.strip_suffix(".log").is_some_and(|stem| !replaced.contains(&stem));
    let (mut wrong, mut logs) = (Vec::new(), SortedMap::<&str, Vec<BatchHeader>>::new());
    for path in paths.iter().filter(stays) {
        let Some(Ok(batches)) = disk.written_content(path).map(|bytes| Batch::all(&bytes)) else {
            continue;
        };
        wrong.extend(wrong_index(disk, path, &batches));
        let folder = path.rsplit_once('/').map_or("", |(folder, _)| folder);
        logs.entry(folder).or_default().extend(batches.iter().map(|batch| *batch.header()));
    }
    let of_snapshot = |path: &String| {
        let (folder, at) = path.strip_suffix(".snapshot")?.rsplit_once('/')?;
        let producers = Producers::decode(disk.content(path)?).ok()?;
        Some(format!(
            "{path} {}",
            wrong_producers(&producers, Offset(at.parse().ok()?), logs.get(folder)?)?
        ))
    };
    wrong.extend(paths.iter().filter_map(of_snapshot));
    wrong
}

/// Compares what recovery reports with all batches in the log's segments.
pub(crate) fn check_recovered(recovered: &Recovered, batches: &[&Batch]) -> Verdict {
    let headers: Vec<BatchHeader> = batches.iter().map(|batch| *batch.header()).collect();
    let mut rest = &headers[..];
    for segment in recovered.segments.iter().rev() {
        let (earlier, own) =
            rest.split_at(rest.partition_point(|header| header.base_offset < segment.base));
        rest = earlier;
        let bytes: u64 = own.iter().map(|header| u64::from(header.bytes)).sum();
        if bytes != segment.bytes {
            return Err(format!(
                "segment {} has {} bytes, but its valid batches have {bytes}",
                segment.base, segment.bytes
            ));
        }
        let times = || own.iter().map(|header| header.max_timestamp);
        let expected =
            [times().next(), times().max()].map(|time| time.unwrap_or(Timestamp::NONE).0);
        let found = [segment.first_timestamp.0, segment.max_timestamp.0];
        if found != expected {
            return Err(format!(
                "the first and largest timestamps of segment {} are {found:?} instead of \
                 {expected:?}",
                segment.base
            ));
        }
    }
    let mut retained = headers.iter().filter(|header| header.next_offset() > recovered.start);
    if let Some(header) = retained
        .find(|header| recovered.epochs.at(header.last_offset()) != Some(header.leader_epoch))
    {
        return Err(format!(
            "the leader epoch cache lacks epoch {} for offset {}",
            header.leader_epoch,
            header.last_offset()
        ));
    }
    let wrong = wrong_producers(&recovered.producers, recovered.end, &headers)
        .or_else(|| wrong_transactions(recovered, batches));
    wrong.map_or(Ok(()), |what| Err(format!("the producer state {what}")))
}

/// A transaction may have begun with a batch that is gone, so it may start earlier than a replay
/// finds.
fn wrong_transactions(recovered: &Recovered, batches: &[&Batch]) -> Option<String> {
    let from = recovered.start.max(recovered.cleaned);
    let mut replayed = Producers::default();
    // After a corrupt compaction checkpoint, `from` is below batches that compaction has emptied.
    // Their transactions need not be listed.
    let is_replayed = |header: &BatchHeader| {
        header.is_transactional() && header.base_offset >= from && header.records > 0
    };
    for batch in batches.iter().filter(|batch| is_replayed(batch.header())) {
        replayed.replay_batch(batch);
    }
    let found = recovered.producers.transactions();
    let expected = replayed.transactions();
    let headers =
        || batches.iter().map(|batch| batch.header()).filter(|header| header.is_transactional());
    let is_wrong = |id: &_| match (found.first_offset(*id), expected.first_offset(*id)) {
        (Some(found), Some(expected)) => found > expected,
        // A follower can have fetched an emptied batch, but not yet its marker.
        (Some(_), None) => headers()
            .rfind(|header| header.producer_id == *id)
            .is_none_or(|last| last.is_control() || last.records > 0),
        (None, expected) => expected.is_some(),
    };
    if let Some(id) = replayed.ids().find(is_wrong) {
        let [found, expected] = [found, expected]
            .map(|it| it.first_offset(id).map_or("none".to_owned(), |offset| offset.to_string()));
        return Some(format!(
            "is wrong about the open transaction of producer {}: its first offset is {found} \
             instead of {expected}",
            id.0
        ));
    }
    let listed: SortedMap<Offset, Offset> =
        found.aborted().iter().map(|aborted| (aborted.last, aborted.first)).collect();
    let missing = expected
        .aborted()
        .iter()
        .find(|aborted| listed.get(&aborted.last).is_none_or(|first| *first > aborted.first))?;
    Some(format!("lacks the transaction aborted at offset {}", missing.last))
}

/// What `producers`, as of `at`, say that the `log` does not. They may know of batches that are
/// gone, and may have forgotten a producer.
fn wrong_producers(producers: &Producers, at: Offset, log: &[BatchHeader]) -> Option<String> {
    producers.ids().find_map(|id| {
        let producer = producers.get(id)?;
        let is_contradicted = |batch: &&BatchMetadata| {
            let logged = log.iter().find(|logged| {
                (logged.base_offset..logged.next_offset()).contains(&batch.last_offset)
            });
            logged.is_some_and(|logged| {
                (
                    logged.producer_id,
                    logged.producer_epoch,
                    logged.last_sequence(),
                    logged.last_offset(),
                ) != (id, producer.epoch, batch.last_sequence, batch.last_offset)
            })
        };
        if let Some(batch) = producer.batches.iter().find(is_contradicted) {
            return Some(format!(
                "has a batch of producer {} at offset {}, where the log has a different batch",
                id.0, batch.last_offset
            ));
        }
        let newest = producer.batches.back()?.last_offset;
        let later = log.iter().find(|logged| {
            logged.producer_id == id
                && !logged.is_control()
                && logged.base_offset > newest
                && logged.next_offset() <= at
        })?;
        Some(format!(
            "is missing the batch of producer {} that the log has at offset {}",
            id.0, later.base_offset
        ))
    })
}

fn wrong_index(disk: &Disk, path: &str, batches: &[Batch]) -> Option<String> {
    let stem = path.strip_suffix(".log")?;
    let base: i64 = stem.rsplit('/').next()?.parse().ok()?;
    let (mut positions, mut times) = (SortedSet::new(), SortedSet::new());
    let mut position = 0;
    let mut max_timestamp = i64::MIN;
    for header in batches.iter().map(Batch::header) {
        let last = header.last_offset().0 - base;
        positions.insert((last, position));
        if header.max_timestamp.0 > max_timestamp {
            max_timestamp = header.max_timestamp.0;
            times.insert((last, max_timestamp));
        }
        position += i64::from(header.bytes);
    }
    let offset = entries(disk, &format!("{stem}.index"), OFFSET_ENTRY, |entry| {
        (entry.get_u32().into(), entry.get_u32().into())
    });
    let time = entries(disk, &format!("{stem}.timeindex"), TIME_ENTRY, |entry| {
        let time = entry.get_i64();
        (entry.get_u32().into(), time)
    });
    stray(path, "index", &offset, &positions).or_else(|| stray(path, "timeindex", &time, &times))
}

/// The relative offset, and the value stored with it.
type Entry = (i64, i64);

/// Leaves out the entries in which a bit was flipped. A node skips such an entry when it meets it,
/// and need not rewrite the file.
fn entries(
    disk: &Disk,
    path: &str,
    size: usize,
    decode: impl Fn(&mut &[u8]) -> Entry,
) -> Vec<Entry> {
    let (bytes, flipped) = (disk.content(path).unwrap_or_default(), disk.corrupted_positions(path));
    let intact = bytes
        .chunks_exact(size)
        .enumerate()
        .filter(|(index, _)| flipped.iter().all(|at| at / size != *index));
    intact.map(|(_, mut entry)| decode(&mut entry)).collect()
}

/// An entry that matches no batch of the log, or that is not increasing.
fn stray(
    path: &str,
    kind: &str,
    entries: &[Entry],
    explained: &SortedSet<Entry>,
) -> Option<String> {
    let rises = entries.windows(2).all(|pair| pair[0].0 < pair[1].0 && pair[0].1 < pair[1].1);
    let stray = entries.iter().find(|entry| !explained.contains(entry));
    match stray {
        Some((offset, what)) => Some(format!(
            "the {kind} of {path} has {what} for relative offset {offset}, which does not match \
             the log"
        )),
        None if !rises => Some(format!("the {kind} of {path} is not strictly increasing")),
        None => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use klamm_protocol::id::{LeaderEpoch, ProducerEpoch, ProducerId, Sequence};
    use klamm_protocol::wire::batch::Compression;
    use klamm_protocol::wire::record::{BatchBuilder, Identity, Payload};

    fn header(offset: i64, producer: i64, sequence: i32) -> BatchHeader {
        let mut builder = BatchBuilder::new(Compression::None, None);
        builder.push(Timestamp(0), &Payload { key: None, value: None, headers: Vec::new() });
        let identity = Identity {
            id: ProducerId(producer),
            epoch: ProducerEpoch(0),
            sequence: Sequence(sequence),
        };
        *builder.finish(identity).stamp(Offset(offset), LeaderEpoch(0)).header()
    }

    #[test]
    fn a_producer_snapshot_must_match_its_log() {
        let mut producers = Producers::default();
        let (first, second) = (header(0, 7, 0), header(1, 7, 1));
        for header in &[first, second] {
            producers.replay(header);
        }
        let wrong =
            |log: &[BatchHeader]| wrong_producers(&producers, Offset(3), log).unwrap_or_default();
        assert_eq!(wrong(&[second, header(2, 8, 0), header(3, 7, 2)]), "");
        assert_eq!(
            wrong(&[first, header(1, 8, 0)]),
            "has a batch of producer 7 at offset 1, where the log has a different batch"
        );
        assert_eq!(
            wrong(&[first, second, header(2, 7, 2)]),
            "is missing the batch of producer 7 that the log has at offset 2"
        );
    }
}
