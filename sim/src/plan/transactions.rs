//! The transactional clients of a run, and the share and streams groups that read their topics.

use super::Plan;
use super::{pick, serialize};
use crate::random::Random as _;
use klamm_protocol::rng;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// The transactions' input, which a processor copies to `OUTPUT`.
pub(crate) const INPUT: &str = "txn-in";
pub(crate) const OUTPUT: &str = "txn-out";
/// Written in the same transactions as `INPUT`, with few keys. It is compacted or trimmed if the
/// plan has that.
pub(crate) const KEYED: &str = "txn-keyed";
pub(crate) const SHARE_STATE: &str = "__share_group_state";

/// The transactional clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TransactionKnobs {
    /// `transaction.timeout.ms`
    #[serde(with = "serialize::ns")]
    pub timeout: Duration,
    /// The longest pause between two transactions of a writer.
    #[serde(with = "serialize::ns")]
    pub think: Duration,
    /// The percentage of requests that are sent a second time, later and on another connection.
    pub duplicates: u32,
    /// Whether each transactional id has a second process that fences the first now and then.
    pub has_rivals: bool,
    /// `transactional.id.expiration.ms`
    pub id_expiration_ms: u64,
    /// Whether the brokers recompress the batches.
    pub is_recompressed: bool,
    /// Whether an operator sets `transaction.version` to 0, which an upgraded cluster has.
    pub is_downgraded: bool,
}

impl TransactionKnobs {
    pub(super) fn draw(seed: u64, is_light: bool) -> Option<Self> {
        let rng = &mut rng::stream(seed, "transactions");
        rng.random_ratio(2, 3).then(|| Self {
            timeout: Duration::from_millis(*pick(rng, &[1_000, 4_000])),
            think: Duration::from_millis(if is_light { 800 } else { *pick(rng, &[50, 300]) }),
            duplicates: *pick(rng, &[0, 10, 40]),
            has_rivals: rng.random(),
            id_expiration_ms: *pick(rng, &[2_000, 604_800_000, 604_800_000]),
            is_recompressed: rng.random_ratio(1, 3),
            is_downgraded: rng.random_ratio(1, 4),
        })
    }
}

/// A share group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ShareKnobs {
    /// `share.auto.offset.reset`
    pub reset: ShareReset,
    /// Whether `share.isolation.level` is `read_committed`.
    pub reads_committed: bool,
    /// Whether members renew locks.
    pub renews: bool,
    /// `share.renew.acknowledge.enable`
    pub may_renew: bool,
}

/// Where a share group starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ShareReset {
    /// At the log start offset.
    Earliest,
    /// At the high watermark.
    Latest,
    /// At the records of the last second.
    ByDuration,
}

impl ShareKnobs {
    pub(super) const SIMPLEST: Self =
        Self { reset: ShareReset::Earliest, reads_committed: true, renews: false, may_renew: true };

    pub(super) fn draw(seed: u64) -> Self {
        use ShareReset::{ByDuration, Earliest, Latest};
        let stream = |name| rng::stream(seed, name);
        Self {
            reset: *pick(&mut stream("share reset"), &[Earliest, Earliest, Latest, ByDuration]),
            reads_committed: stream("share isolation").random_ratio(3, 4),
            renews: stream("share renewals").random_ratio(7, 8),
            may_renew: stream("share renewals enabled").random_ratio(7, 8),
        }
    }
}

/// A streams group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct StreamsKnobs {
    /// `group.streams.num.standby.replicas`
    pub standby_replicas: u32,
}

/// The dead letters of a share group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DeadLetterKnobs {
    /// `errors.deadletterqueue.copy.record.enable`
    pub copies_records: bool,
    /// Whether an operator makes their topic unwritable at times.
    pub has_mistakes: bool,
}

impl DeadLetterKnobs {
    pub(super) fn draw(seed: u64) -> Option<Self> {
        let mut rng = rng::stream(seed, "dead letters");
        rng.random_ratio(3, 4)
            .then(|| Self { copies_records: rng.random_ratio(2, 3), has_mistakes: rng.random() })
    }
}

impl Plan {
    /// The topic of the transactional workload on which other clients may write, delete records and
    /// change configs.
    pub(crate) fn shared_topic(&self) -> Option<&'static str> {
        self.transactions.filter(|_| self.shares_topics).map(|_| KEYED)
    }

    /// The settings of the share group's dead letters, if it has them.
    pub(crate) fn dead_letters(&self) -> Option<DeadLetterKnobs> {
        self.share_group.and(self.dead_letters)
    }

    /// The topics that only a plan with transactions has.
    pub(crate) fn transaction_topics(&self) -> impl Iterator<Item = &'static str> + use<> {
        let own = self
            .transactions
            .into_iter()
            .flat_map(|_| [INPUT, OUTPUT, KEYED, klamm_protocol::topic::name::TRANSACTIONS_TOPIC]);
        own.chain(self.share_group.is_some().then_some(SHARE_STATE))
    }
}
