//! How much clients send. The faults do not depend on it, and records dominate the run time. Light
//! traffic therefore tests several times as many faults per second, and also covers idle logs and
//! epochs without records. Heavy traffic covers long queues and thousands of segments.

use super::{Plan, TransactionKnobs};
use crate::random::Random as _;
use clap::ValueEnum;
use klamm_protocol::rng;

/// One in this many seeds has heavy traffic. A sweep spends about half of its time on those.
const HEAVY_ONE_IN: u32 = 8;

/// How much clients send.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum Traffic {
    /// Chosen by the seed: heavy in one run out of eight.
    #[default]
    Mixed,
    /// Bursts averaging about 25 records per second per producer.
    Light,
    /// Each process sends again within a few milliseconds of a response.
    Heavy,
}

impl Plan {
    /// Returns the plan with the given traffic.
    #[must_use]
    pub fn under(self, traffic: Traffic) -> Self {
        let is_light = match traffic {
            Traffic::Mixed => !rng::stream(self.seed, "traffic").random_ratio(1, HEAVY_ONE_IN),
            Traffic::Light => true,
            Traffic::Heavy => false,
        };
        let transactions = self.transactions.and(TransactionKnobs::draw(self.seed, is_light));
        Self { is_light, transactions, ..self }
    }
}
