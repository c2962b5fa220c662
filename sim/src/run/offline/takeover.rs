//! `klamm prepare-for-kafka`, and the takeover of directories that Apache Kafka has used.

use super::machine::{Log, Machine, file_systems, named};
use crate::random::Random as _;
use bytes::{BufMut as _, Bytes};
use klamm_log::log::aborted::{Aborted, index_path};
use klamm_log::log::checkpoint;
use klamm_log::log::producers::Producers;
use klamm_protocol::id::DirId;
use klamm_store::KAFKA_CLEAN_FILE;
use klamm_store::takeover::{CLEANER_FILE, let_kafka_in, take_over};
use klamm_sys::fs::{AnyFs, Open};
use std::collections::BTreeMap;
use std::io;

type Intact = BTreeMap<(DirId, String), Log>;

/// Gives the directories the format of earlier releases. Returns false if the command would refuse.
pub(super) fn downgrade(machine: &mut Machine) -> Result<bool, String> {
    prepare(machine).map(|logs| logs.is_some())
}

fn prepare(machine: &mut Machine) -> Result<Option<Intact>, String> {
    let is_moving = |logs: &Intact| logs.keys().any(|(_, name)| name.ends_with("-future"));
    let Some(logs) = machine.intact_logs().filter(|logs| !is_moving(logs)) else { return Ok(None) };
    let open = machine.opener();
    let command = async |disks: &[_]| {
        open(disks).await.store.close(Bytes::new()).await;
        let_kafka_in(&file_systems(disks)).await
    };
    let done = machine.run(command, |machine| compare(machine, &logs))?;
    done.map_err(|(_, why)| why.to_string())?;
    compare(machine, &logs).map(|()| Some(logs))
}

/// Kafka runs on the directories, and klamm takes them back.
pub(super) fn round_trip(machine: &mut Machine) -> Result<bool, String> {
    let Some(logs) = prepare(machine)? else { return Ok(false) };
    // If the topics' policy has changed, only Kafka's checkpoint shows which logs have gaps.
    let (is_clean, has_new_policy): (bool, bool) = (machine.rng.random(), machine.rng.random());
    let kafka = run_kafka(machine, &logs, is_clean, has_new_policy);
    machine.complete(kafka).map_err(|why| why.to_string())?;
    let is_compacted = |topic: &str| {
        let mut with_gaps = logs.iter().filter(|(_, log)| log.state.has_gaps && !has_new_policy);
        with_gaps.any(|((_, folder), _)| folder.rsplit_once('-').is_some_and(|(of, _)| of == topic))
    };
    // As a node does at each start.
    let command = async |disks: &[_]| {
        let dirs = file_systems(disks);
        for fs in &dirs {
            if fs.open(CLEANER_FILE, Open::Existing).await.is_ok() {
                return take_over(&dirs, DirId(0), &is_compacted).await;
            }
        }
        Ok(())
    };
    machine.run(command, |_| Ok(()))?.map_err(|(_, why)| why.to_string())?;
    compare(machine, &logs).map(|()| true)
}

/// Writes what Kafka leaves: its own marks, and aborted transactions only in the segments' indexes.
async fn run_kafka(
    machine: &Machine,
    logs: &Intact,
    is_clean: bool,
    lists_cleaned: bool,
) -> io::Result<()> {
    let (dirs, mut cleaned) = (file_systems(&named(&machine.disks)), BTreeMap::new());
    for ((dir, folder), log) in logs {
        let (disk, fs) = (&machine.disks[usize::from(dir.0)], &dirs[usize::from(dir.0)]);
        let mut indexes = BTreeMap::<_, Vec<u8>>::new();
        for it in log.state.producers.transactions().aborted().iter() {
            let segment = log.state.segments.iter().rfind(|segment| segment.base <= it.last);
            let index = indexes.entry(segment.map(|segment| segment.base)).or_default();
            index.put_i16(0);
            for number in [it.producer.0, it.first.0, it.last.0, it.last_stable_offset.0] {
                index.put_i64(number);
            }
        }
        for (base, index) in indexes.into_iter().filter_map(|(base, index)| Some((base?, index))) {
            write(fs, &index_path(folder, base), index.into()).await?;
        }
        for (path, file) in disk.contents(folder) {
            if let Ok(mut producers) = Producers::decode(file) {
                *producers.aborted_mut() = Aborted::default();
                write(fs, &path, producers.encode()).await?;
            }
        }
        // As in a log that klamm has never had.
        disk.remove_externally(&format!("{folder}/compaction-checkpoint"));
        cleaned
            .extend((log.state.has_gaps && lists_cleaned).then(|| (folder.clone(), log.state.end)));
        fs.sync_dir(folder).await?;
    }
    for fs in &dirs {
        write(fs, CLEANER_FILE, checkpoint::encode(&cleaned).into()).await?;
        if is_clean {
            write(fs, KAFKA_CLEAN_FILE, r#"{"version":0,"brokerEpoch":15}"#.into()).await?;
        } else {
            fs.remove_file(KAFKA_CLEAN_FILE).await?;
        }
        fs.sync_dir("").await?;
    }
    Ok(())
}

async fn write(fs: &AnyFs, path: &str, content: Bytes) -> io::Result<()> {
    let file = fs.open(path, Open::Empty).await?;
    file.write_at(0, &[content]).await?;
    file.sync().await
}

/// A start must find the same records and transactions as before.
pub(super) fn compare(machine: &mut Machine, before: &Intact) -> Result<(), String> {
    let mut after = machine.logs()?;
    for (key @ (_, folder), before) in before {
        let after = after.remove(key).unwrap_or_else(|| Err("it is gone".to_owned()));
        let after = after.map_err(|why| format!("a log no longer opens [{folder}: {why}]"))?;
        let offsets = |log: &Log| log.state.start..log.state.end;
        if after.batches != before.batches || offsets(&after) != offsets(before) {
            let (before, after) = (offsets(before), offsets(&after));
            return Err(format!("a log's records changed [{folder}: {before:?} to {after:?}]"));
        }
        let (before, after) = (transactions(before), transactions(&after));
        if before != after {
            return Err(format!(
                "a log's transactions changed [{folder}: {before:?} to {after:?}]"
            ));
        }
    }
    Ok(())
}

/// The producers and first offsets of the open transactions, and the producers and last offsets of
/// the aborted ones that still have records.
fn transactions(log: &Log) -> [Vec<(i64, i64)>; 2] {
    let (producers, all) = (&log.state.producers, log.state.producers.transactions());
    let open = producers.ids().filter_map(|id| Some((id.0, all.first_offset(id)?.0)));
    let aborted = all.aborted().iter().filter(|it| {
        log.batches.iter().map(|batch| batch.header()).any(|header| {
            header.producer_id == it.producer
                && header.records > 0
                && (it.first..it.last).contains(&header.base_offset)
        })
    });
    [open.collect(), aborted.map(|it| (it.producer.0, it.last.0)).collect()]
}
