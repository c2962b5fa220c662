//! The transactional clients of a run.

use super::Plan;
use super::pick;
use crate::random::Random as _;
use klamm_protocol::rng;
use std::time::Duration;

/// The transactions' input, which a processor copies to `OUTPUT`.
pub(crate) const INPUT: &str = "txn-in";
pub(crate) const OUTPUT: &str = "txn-out";
/// Written in the same transactions as `INPUT`, with few keys. It is compacted or trimmed if the
/// plan has that.
pub(crate) const KEYED: &str = "txn-keyed";
pub(crate) const SHARE_STATE: &str = "__share_group_state";

#[derive(Clone, Copy, Debug)]
pub(crate) struct TransactionKnobs {
    /// `transaction.timeout.ms`
    pub(crate) timeout: Duration,
    /// The longest pause between two transactions of a writer.
    pub(crate) think: Duration,
    /// The percentage of requests that are sent a second time, later and on another connection.
    pub(crate) duplicates: u32,
    /// Whether each transactional id has a second process that fences the first now and then.
    pub(crate) has_rivals: bool,
    /// `transactional.id.expiration.ms`
    pub(crate) id_expiration_ms: u64,
    /// Whether the brokers recompress the batches.
    pub(crate) is_recompressed: bool,
    /// Whether an operator sets `transaction.version` to 0, which an upgraded cluster has.
    pub(crate) is_downgraded: bool,
}

/// The dead letters of a share group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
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
    /// A third of all plans have transactions. They follow from the seed, and go when the plan is
    /// shrunk to one reader.
    pub(crate) fn transactions(&self) -> Option<TransactionKnobs> {
        let rng = &mut rng::stream(self.seed, "transactions");
        (self.readers > 1 && rng.random_ratio(2, 3)).then(|| TransactionKnobs {
            timeout: Duration::from_millis(*pick(rng, &[1_000, 4_000])),
            think: Duration::from_millis(if self.is_light { 800 } else { *pick(rng, &[50, 300]) }),
            duplicates: *pick(rng, &[0, 10, 40]),
            has_rivals: rng.random(),
            id_expiration_ms: *pick(rng, &[2_000, 604_800_000, 604_800_000]),
            is_recompressed: rng.random_ratio(1, 3),
            is_downgraded: rng.random_ratio(1, 4),
        })
    }

    /// The topic of the transactional workload on which other clients may write, delete records and
    /// change configs.
    pub(crate) fn shared_topic(&self) -> Option<&'static str> {
        self.transactions().filter(|_| self.shares_topics).map(|_| KEYED)
    }

    /// Whether a share group reads the transactional topics.
    pub(crate) fn has_share_group(&self) -> bool {
        self.transactions().is_some()
            && !self.has_small_limits()
            && rng::stream(self.seed, "share group").random_ratio(1, 3)
    }

    /// The settings of that group's dead letters, if it has them.
    pub(crate) fn dead_letters(&self) -> Option<DeadLetterKnobs> {
        self.dead_letters.filter(|_| self.has_share_group())
    }

    /// Whether a streams group reads them.
    pub(crate) fn has_streams_group(&self) -> bool {
        self.transactions().is_some()
            && !self.has_small_limits()
            && rng::stream(self.seed, "streams group").random_ratio(1, 3)
    }

    /// The topics that only a plan with transactions has.
    pub(crate) fn transaction_topics(&self) -> impl Iterator<Item = &'static str> + use<> {
        let own = self
            .transactions()
            .into_iter()
            .flat_map(|_| [INPUT, OUTPUT, KEYED, klamm_protocol::topic::name::TRANSACTIONS_TOPIC]);
        own.chain(self.has_share_group().then_some(SHARE_STATE))
    }
}
