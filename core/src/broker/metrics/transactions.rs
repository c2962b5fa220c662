//! The metrics of transactions.

use crate::broker::view::View;
use klamm_protocol::id::PartitionIndex;
use klamm_protocol::time::Timestamp;
use std::sync::Arc;
use std::time::Duration;

/// The transactions that one broker coordinates, or has records of.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TransactionGauges {
    /// The transactional ids that it coordinates.
    pub ids: usize,
    /// Those of them whose transaction has begun and is not complete.
    pub open: usize,
    /// The age of the oldest of these.
    pub oldest_open: Duration,
    /// The aborted transactions in its logs.
    pub aborted: usize,
    /// The partitions that it leads whose last stable offset is below their high watermark, with
    /// the difference.
    pub stable_lags: Vec<(Arc<str>, PartitionIndex, i64)>,
}

impl View<'_> {
    /// Computes the metrics of transactions.
    #[must_use]
    pub fn transaction_gauges(&self) -> TransactionGauges {
        let coordinator = self.broker().transactions.coordinator();
        let wall = self.broker().cx.wall();
        let started: Vec<Timestamp> =
            coordinator.open_transactions().map(|txn| txn.started).collect();
        let age = |started: &Timestamp| {
            Duration::from_millis(u64::try_from(wall.0.saturating_sub(started.0)).unwrap_or(0))
        };
        let lags = self.partitions().filter_map(|p| {
            p.leader().map(|leader| {
                (
                    p.topic.clone(),
                    p.id.index,
                    leader.high_watermark().since(leader.last_stable_offset()),
                )
            })
        });
        TransactionGauges {
            ids: coordinator.id_count(),
            open: started.len(),
            oldest_open: started.iter().map(age).max().unwrap_or_default(),
            aborted: self
                .partitions()
                .filter_map(|p| p.open_log())
                .map(|log| log.producers().transactions().aborted().iter().len())
                .sum(),
            stable_lags: lags.filter(|(.., lag)| *lag > 0).collect(),
        }
    }
}
