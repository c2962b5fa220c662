//! How much clients send. Faults are the same whatever it is, and a run's time goes into its
//! records: light traffic tries several times as many faults in a second, and has what heavy
//! traffic lacks, logs that rest and epochs without a record. Heavy traffic has long queues, and
//! thousands of segments.

use super::current::Plan;
use crate::random::Random as _;
use clap::ValueEnum;
use klamm_protocol::rng;

/// Of so many seeds one has heavy traffic: a sweep spends about as long on it as on the others
/// together.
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
    /// The same with that much traffic.
    #[must_use]
    pub fn under(self, traffic: Traffic) -> Self {
        let is_light = match traffic {
            Traffic::Mixed => !rng::stream(self.seed, "traffic").random_ratio(1, HEAVY_ONE_IN),
            Traffic::Light => true,
            Traffic::Heavy => false,
        };
        Self { is_light, ..self }
    }
}
