//! Keeps a repair of the metadata log from reusing leader epochs and producer ids. The partition logs and the bucket still have the dropped ones.

use super::{Damage, Directory, SEGMENT_BYTES_MAX};
use crate::store::format::io::read_at_most;
use crate::store::format::replace::replace;
use crate::sys::fs::Fs;
use klamm_core::config::quorum::METADATA_FOLDER;
use klamm_core::controller::bootstrap::PRODUCER_ID_BLOCK;
use klamm_core::controller::snapshot::{self, Contents};
use klamm_core::controller::{Controller, Image, Record};
use klamm_core::id::{BrokerId, LeaderEpoch, Offset, ProducerId};
use klamm_core::log::snapshot::SnapshotId;
use klamm_core::wire::records::control::{ControlRecord, QuorumOf};
use klamm_core::wire::records::metadata::ProducerIdsRecord;
use std::io;
use std::ops::Range;

impl<F: Fs> Directory<F> {
    /// Before a repair, saves the metadata that it keeps as a snapshot, with counters above any that it drops. Returns `false`, and changes
    /// nothing, if a node other than `me` is registered: that node's copy of the log would disagree with the snapshot.
    pub(crate) async fn raise_counters(&self, damage: &Damage, me: BrokerId) -> io::Result<bool> {
        let usable = self.usable_metadata(damage).await?;
        let dropped = damage.offsets.end.since(usable.end);
        if dropped <= 0 {
            return Ok(true);
        }
        let (Contents { time, quorum, mut image }, epoch) = self.replay_metadata(damage, &usable).await?;
        if image.brokers().keys().chain(image.controllers().keys()).any(|id| *id != me) {
            return Ok(false);
        }
        raise(&mut image, dropped)?;
        self.prepare_to_write().await?;
        replace(&self.fs, &SnapshotId { end: usable.end, epoch }.file(), snapshot::encode(&image, &quorum, epoch, time)).await?;
        Ok(true)
    }

    pub(crate) async fn drops_metadata(&self, damage: &Damage) -> io::Result<bool> {
        Ok(self.usable_metadata(damage).await?.end < damage.offsets.end)
    }

    /// The metadata at the end of `offsets`, which start at a snapshot or at 0, and the epoch of its last record.
    async fn replay_metadata(&self, damage: &Damage, offsets: &Range<Offset>) -> io::Result<(Contents, LeaderEpoch)> {
        let (mut contents, mut epoch) = (Contents::default(), LeaderEpoch(0));
        for entry in self.fs.list(METADATA_FOLDER).await? {
            let path = format!("{METADATA_FOLDER}/{}", entry.name);
            let Some(id) = SnapshotId::of_file(&path).filter(|id| id.end == offsets.start) else { continue };
            let bytes = read_at_most(&self.fs, &path, SEGMENT_BYTES_MAX).await?.unwrap_or_default();
            (contents, epoch) = (snapshot::decode(&bytes).map_err(io::Error::other)?, id.epoch);
        }
        let mut log = Controller::default();
        // The snapshot at offset 0 comes from a format, and only its voters are used.
        if offsets.start > Offset::ZERO {
            log.restore(contents.image, offsets.start, contents.time);
        }
        let mut quorum = contents.quorum;
        let bases: Vec<Offset> = self.inventory(METADATA_FOLDER).await?.logs.into_keys().collect();
        for batch in self.metadata_batches(&bases, damage, offsets).await? {
            log.take_in(&batch).map_err(io::Error::other)?;
            epoch = batch.header().leader_epoch;
            for record in if batch.header().is_control() { ControlRecord::all(&batch).unwrap_or_default() } else { Vec::new() } {
                if let ControlRecord::KRaftVoters(record) = record {
                    quorum = QuorumOf { version: 1, voters: record.voters };
                }
            }
        }
        log.commit(offsets.end).map_err(io::Error::other)?;
        Ok((Contents { time: log.applied_time(), quorum, image: log.image().clone() }, epoch))
    }
}

/// Each dropped record has raised an epoch by at most one, or has allocated one block of producer ids.
fn raise(image: &mut Image, dropped: i64) -> io::Result<()> {
    let raised = |epoch: i32| i32::try_from(i64::from(epoch) + dropped).map_err(|_| io::Error::other("too many records are lost"));
    let next_producer_id = ProducerId(image.next_producer_id().0 + dropped * PRODUCER_ID_BLOCK);
    let mut records = vec![Record::ProducerIds(ProducerIdsRecord { broker_id: BrokerId(-1), broker_epoch: -1, next_producer_id })];
    for record in image.records() {
        let Record::Partition(mut partition) = record else { continue };
        partition.leader_epoch = LeaderEpoch(raised(partition.leader_epoch.0)?);
        records.push(Record::Partition(partition));
    }
    records.iter().try_for_each(|record| image.replay(record).map(drop).map_err(|why| io::Error::other(why.0)))
}
