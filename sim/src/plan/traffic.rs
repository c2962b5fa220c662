//! How much clients send. Faults are the same whatever it is, and a run's time goes into its records: light traffic tries several times as many faults in a
//! second, and has what heavy traffic lacks, logs that rest and epochs without a record. Heavy traffic has long queues, and thousands of segments.

use super::Plan;
use clap::ValueEnum;
use klamm_core::rng;
use rand::Rng as _;

/// Of so many seeds one has heavy traffic: a sweep spends about as long on it as on the others together.
const HEAVY_ONE_IN: u32 = 8;

/// How much clients send.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum Traffic {
    /// As the seed says: heavy in one run of eight.
    #[default]
    Mixed,
    /// In bursts, some 25 records a second of each producer.
    Light,
    /// Each process sends again within some ms of its answer.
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
