//! The faults. One type defines the subcommands of `klamm chaos`, the JSON of the control endpoint
//! and the steps of the schedule.

use anyhow::{Result, bail};
use clap::Subcommand;
use serde::{Deserialize, Serialize};
use std::fmt;

const DURATION_MS_DEFAULT: u64 = 2_000;
/// Long enough for the leaders to move.
pub(super) const STALL_MS_DEFAULT: u64 = 4_000;
const DELAY_MS_DEFAULT: u64 = 500;
/// The limit of every duration and delay.
const MILLIS_MAX: u64 = 60_000;
/// Kafka's limit.
const TOPIC_BYTES_MAX: usize = 249;

#[derive(Clone, Debug, PartialEq, Eq, Subcommand, Serialize, Deserialize)]
#[serde(tag = "fault", rename_all = "kebab-case", deny_unknown_fields)]
pub(super) enum Fault {
    /// Move the leadership of partitions to their next in-sync replica
    LeaderChange {
        /// Only this topic [default: all but the internal topics]
        #[arg(long, value_name = "NAME")]
        topic: Option<String>,
    },
    /// Move all group and transaction coordinators to other brokers
    // With braces, serde rejects unknown fields.
    CoordinatorMove {},
    /// Shut a broker down, and start it again
    Restart {
        /// Broker id
        #[arg(long, value_name = "ID")]
        broker: i32,
        /// How long the broker stays offline
        #[arg(long, value_name = "MS", default_value_t = DURATION_MS_DEFAULT)]
        #[serde(default = "default_duration")]
        duration_ms: u64,
    },
    /// Make the disk of a broker hang
    StallDisk {
        /// Broker id
        #[arg(long, value_name = "ID")]
        broker: i32,
        /// How long the disk hangs
        #[arg(long, value_name = "MS", default_value_t = STALL_MS_DEFAULT)]
        #[serde(default = "default_stall")]
        duration_ms: u64,
    },
    /// Make the disk of a broker full
    FillDisk {
        /// Broker id
        #[arg(long, value_name = "ID")]
        broker: i32,
        /// How long the disk is full
        #[arg(long, value_name = "MS", default_value_t = STALL_MS_DEFAULT)]
        #[serde(default = "default_stall")]
        duration_ms: u64,
    },
    /// Deliver requests but discard the responses, then close the affected connections
    LostResponses {
        /// Only this broker [default: all]
        #[arg(long, value_name = "ID")]
        broker: Option<i32>,
        /// How long the fault lasts
        #[arg(long, value_name = "MS", default_value_t = DURATION_MS_DEFAULT)]
        #[serde(default = "default_duration")]
        duration_ms: u64,
    },
    /// Delay responses
    Delay {
        /// Only this broker [default: all]
        #[arg(long, value_name = "ID")]
        broker: Option<i32>,
        /// How long the fault lasts
        #[arg(long, value_name = "MS", default_value_t = DURATION_MS_DEFAULT)]
        #[serde(default = "default_duration")]
        duration_ms: u64,
        /// The delay of each response
        #[arg(long, value_name = "MS", default_value_t = DELAY_MS_DEFAULT)]
        #[serde(default = "default_delay")]
        delay_ms: u64,
    },
}

impl Fault {
    /// Checks the arguments for a cluster of `brokers`.
    pub(super) fn check(&self, brokers: i32) -> Result<()> {
        let (broker, millis) = match *self {
            Self::LeaderChange { topic: Some(ref topic) }
                if !(1..=TOPIC_BYTES_MAX).contains(&topic.len()) =>
            {
                bail!("a topic name has 1 to {TOPIC_BYTES_MAX} bytes");
            }
            Self::LeaderChange { .. } | Self::CoordinatorMove {} => (None, 0),
            Self::Restart { broker, duration_ms }
            | Self::StallDisk { broker, duration_ms }
            | Self::FillDisk { broker, duration_ms } => (Some(broker), duration_ms),
            Self::LostResponses { broker, duration_ms } => (broker, duration_ms),
            Self::Delay { broker, duration_ms, delay_ms } => (broker, duration_ms.max(delay_ms)),
        };
        if let Some(broker) = broker.filter(|id| !(1..=brokers).contains(id)) {
            bail!("broker {broker} does not exist; the broker ids are 1 to {brokers}");
        }
        if millis > MILLIS_MAX {
            bail!("{millis} ms is too long; a duration or delay is at most {MILLIS_MAX} ms");
        }
        Ok(())
    }
}

/// The arguments of `klamm chaos` that trigger this fault.
impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let only =
            |broker: &Option<i32>| broker.map(|id| format!(" --broker {id}")).unwrap_or_default();
        match self {
            Self::LeaderChange { topic: None } => write!(f, "leader-change"),
            Self::LeaderChange { topic: Some(topic) } => {
                write!(f, "leader-change --topic {}", topic.escape_debug())
            }
            Self::CoordinatorMove {} => write!(f, "coordinator-move"),
            Self::Restart { broker, duration_ms } => {
                write!(f, "restart --broker {broker} --duration-ms {duration_ms}")
            }
            Self::StallDisk { broker, duration_ms } => {
                write!(f, "stall-disk --broker {broker} --duration-ms {duration_ms}")
            }
            Self::FillDisk { broker, duration_ms } => {
                write!(f, "fill-disk --broker {broker} --duration-ms {duration_ms}")
            }
            Self::LostResponses { broker, duration_ms } => {
                write!(f, "lost-responses{} --duration-ms {duration_ms}", only(broker))
            }
            Self::Delay { broker, duration_ms, delay_ms } => {
                write!(f, "delay{} --duration-ms {duration_ms} --delay-ms {delay_ms}", only(broker))
            }
        }
    }
}

fn default_duration() -> u64 {
    DURATION_MS_DEFAULT
}

fn default_stall() -> u64 {
    STALL_MS_DEFAULT
}

fn default_delay() -> u64 {
    DELAY_MS_DEFAULT
}
