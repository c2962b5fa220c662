//! Committed metadata that a node's own log has lost is taken from other nodes, or else skipped
//! (docs/internals/adr/0025).

use super::metadata::{Parts, Usable};
use super::{Damage, Directory};
use crate::format::replace::replace;
use klamm_log::log::snapshot::SnapshotId;
use klamm_metadata::controller::Controller;
use klamm_metadata::controller::snapshot::{self, Contents};
use klamm_protocol::id::{BrokerId, LeaderEpoch, Offset};
use klamm_protocol::wire::records::control::{ControlRecord, QuorumOf};
use std::io;

/// The least that offsets and the quorum's epoch advance by. Other nodes may have been ahead of the
/// repaired one.
const MARGIN: i64 = 1_000_000;

impl Directory {
    /// Lets the repair of another node's metadata log use this directory's copy.
    pub async fn lend_metadata(&self, damage: &mut Damage) -> io::Result<()> {
        damage.copies = self.metadata_parts(damage).await?;
        Ok(())
    }

    /// The first offset of the metadata log that a repair would lose.
    pub async fn lost_metadata(&self, damage: &Damage) -> io::Result<Option<Offset>> {
        let usable = self.metadata_parts(damage).await?.usable()?;
        Ok(is_incomplete(&usable, damage).then_some(usable.offsets.end))
    }

    /// If a repair would lose metadata, saves what is left as a snapshot that is newer than any
    /// node's log. So `me` wins the next election, and the others fetch that snapshot. `has_peers`
    /// says that its settings name other controllers.
    pub async fn skip_lost_metadata(
        &self,
        damage: &Damage,
        me: BrokerId,
        has_peers: bool,
    ) -> io::Result<()> {
        let parts = self.metadata_parts(damage).await?;
        let usable = parts.usable()?;
        if !is_incomplete(&usable, damage) {
            return Ok(());
        }
        let beyond = |number: i64| (number / MARGIN + 2) * MARGIN;
        // Repairs on two nodes must not give different snapshots the same id.
        let end =
            Offset(beyond(damage.offsets.end.max(usable.offsets.end).0) + i64::from(me.0) % MARGIN);
        let epoch = LeaderEpoch(
            beyond(damage.epoch.max(usable.epoch).0.into()).try_into().map_err(io::Error::other)?,
        );
        let Contents { time, quorum, mut image } =
            replay(&parts, &usable).map_err(io::Error::other)?;
        // It would depose a controller that has lost nothing.
        if (has_peers || quorum.voters.len() > 1)
            && damage.copies.batches.is_empty()
            && damage.copies.snapshot.is_none()
        {
            let advice =
                "If none is intact, stop all nodes and name their log directories with --from";
            return Err(io::Error::other(format!(
                "start the node, which fetches the log from another controller. {advice}"
            )));
        }
        if !quorum.voters.is_empty() && quorum.voters.iter().all(|voter| voter.voter_id != me) {
            return Err(io::Error::other(format!(
                "node {me} is not a voter; repair a voter, and name this directory with --from"
            )));
        }
        image
            .skip_lost_records(&(usable.offsets.end..end))
            .map_err(|why| io::Error::other(why.0))?;
        self.prepare_to_write().await?;
        replace(
            &self.fs,
            &SnapshotId { end, epoch }.file(),
            snapshot::encode(&image, &quorum, epoch, time),
        )
        .await
    }
}

/// Another node's batches of an earlier epoch may reach the same offset with other records.
fn is_incomplete(usable: &Usable, damage: &Damage) -> bool {
    usable.offsets.end < damage.offsets.end
        || (usable.epoch < damage.epoch && !damage.copies.batches.is_empty())
}

/// The metadata at the end of `usable`, with the newest settings and voters that any part has.
/// Earlier voters may be gone.
fn replay(parts: &Parts, usable: &Usable) -> Result<Contents, String> {
    let contents = parts
        .snapshot
        .as_ref()
        .map(|(_, bytes)| snapshot::decode(bytes))
        .transpose()?
        .unwrap_or_default();
    let (mut log, mut quorum) = (Controller::default(), contents.quorum);
    // The snapshot at offset 0 comes from a format, and only its voters are used.
    if usable.offsets.start > Offset::ZERO {
        log.restore(contents.image, usable.offsets.start, contents.time);
    }
    usable.batches.iter().try_for_each(|batch| log.append(batch))?;
    log.commit(usable.offsets.end)?;
    let control = parts
        .batches
        .values()
        .filter(|it| it.header().is_control() && it.header().base_offset >= usable.offsets.start);
    for record in control.flat_map(|batch| ControlRecord::all(batch).unwrap_or_default()) {
        if let ControlRecord::KRaftVoters(record) = record {
            quorum = QuorumOf { version: 1, voters: record.voters };
        }
    }
    let mut image = log.image().clone();
    parts
        .batches
        .range((usable.offsets.end, usable.epoch)..)
        .for_each(|(_, batch)| image.salvage_settings(batch));
    Ok(Contents { time: log.applied_time(), quorum, image })
}
