//! A log is compacted only where it is committed, sealed and older than `min.compaction.lag.ms`.
//! It gets delete horizons only where all replicas have been compacted.

use crate::check::facts::node_of;
use crate::check::rule::{Node, Rule};
use klamm_log::partition::Partition;
use klamm_log::store::StoreOp;
use klamm_metadata::invariant::Verdict;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::{BrokerId, LogId, Offset, PartitionId, Ticket};
use std::ops::Range;

/// The offset up to which each node has cleaned each partition.
#[derive(Debug, Default)]
pub(crate) struct Cleaning(SortedMap<(u32, PartitionId), Offset>);

impl Rule for Cleaning {
    fn on_store_op(&mut self, node: Node<'_>, _: Ticket, op: &StoreOp) -> Verdict {
        let &StoreOp::Clean { log, dirty, until, peers_cleaned, .. } = op else { return Ok(()) };
        self.check(node, log, until, peers_cleaned)?;
        node.view.by_log(log).map_or(Ok(()), |partition| check_age(node, partition, dirty..until))
    }
}

fn check_age(node: Node<'_>, partition: &Partition, dirty: Range<Offset>) -> Verdict {
    let lag = partition.config.min_compaction_lag_ms;
    let Some(replica) = node.replica(partition.id) else { return Ok(()) };
    let newest = replica.content.batches(dirty).map(|it| it.header().max_timestamp).max();
    match newest.map(|time| node.view.cluster_time().0.0.saturating_sub(time.0)) {
        Some(age) if lag > 0 && age < lag => Err(format!(
            "{}: compacted a record before `min.compaction.lag.ms` has passed [{age} of {lag} ms]",
            partition.folder()
        )),
        Some(_) | None => Ok(()),
    }
}

impl Cleaning {
    pub(super) fn check(
        &mut self,
        node: Node<'_>,
        log: LogId,
        until: Offset,
        peers_cleaned: Offset,
    ) -> Verdict {
        let Some(partition) = node.view.by_log(log) else { return Ok(()) };
        let (id, folder, image) = (partition.id, partition.folder(), node.view.image());
        if node.facts.keys(id).is_some() {
            let own = self.0.entry((node.id, id)).or_default();
            *own = until.max(*own);
            let is_behind = |peer: &&BrokerId| {
                let cleaned = self.0.get(&(node_of(**peer), id)).copied().unwrap_or_default();
                let mut features =
                    image.brokers().get(peer).into_iter().flat_map(|it| &it.features);
                cleaned < peers_cleaned.min(until) && features.any(|it| it.0.starts_with("klamm."))
            };
            if let Some(peer) =
                image.partition(id).and_then(|it| it.replicas.iter().find(is_behind))
            {
                return Err(format!(
                    "{folder}: set delete horizons for offsets that another replica has not \
                     compacted [broker {peer}]"
                ));
            }
        }
        let high = partition.high_watermark();
        let active = partition.open_log().map_or(until, |log| log.segments().active().base);
        if until > high.min(active) {
            return Err(format!(
                "{folder}: compacted up to offset {until}, but the high watermark is {high} and \
                 the active segment starts at {active}"
            ));
        }
        Ok(())
    }
}
