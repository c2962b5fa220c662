//! The types and valid values of topic configs.

use super::{Checked, distinct};
use crate::model::Model;
use crate::model::cluster::MIN_ISR;
use crate::model::rule::check;
use klamm_protocol::error::ErrorCode;
use std::collections::BTreeMap;

/// The configs that are set on a topic itself.
pub(super) type Overrides = BTreeMap<String, String>;

#[derive(Clone, Copy)]
pub(super) enum Kind {
    Boolean,
    Choice(&'static [&'static str]),
    Int { min: i32, max: i32 },
    Long { min: i64 },
    GzipLevel,
    Ratio,
    Policies,
    Replicas,
}

impl Kind {
    pub(super) fn of(key: &str) -> Option<Self> {
        let int = |min| Self::Int { min, max: i32::MAX };
        Some(match key {
            "cleanup.policy" => Self::Policies,
            "compression.type" => {
                Self::Choice(&["producer", "uncompressed", "gzip", "snappy", "lz4", "zstd"])
            }
            "compression.gzip.level" => Self::GzipLevel,
            "compression.lz4.level" => Self::Int { min: 1, max: 17 },
            "compression.zstd.level" => Self::Int { min: -131_072, max: 22 },
            "message.timestamp.type" => Self::Choice(&["CreateTime", "LogAppendTime"]),
            "min.cleanable.dirty.ratio" => Self::Ratio,
            "leader.replication.throttled.replicas" | "follower.replication.throttled.replicas" => {
                Self::Replicas
            }
            "preallocate" | "unclean.leader.election.enable" => Self::Boolean,
            "remote.storage.enable"
            | "remote.log.copy.disable"
            | "remote.log.delete.on.disable" => Self::Boolean,
            "index.interval.bytes" | "max.message.bytes" => int(0),
            "max.decompressed.message.bytes" => Self::Int { min: 1, max: i32::MAX - 8 },
            "min.insync.replicas" => int(1),
            "segment.index.bytes" => int(4),
            "segment.bytes" => int(1 << 20),
            "retention.bytes" => Self::Long { min: i64::MIN },
            "local.retention.bytes" | "local.retention.ms" => Self::Long { min: -2 },
            "retention.ms" | "remote.copy.lag.bytes" | "remote.copy.lag.ms" => {
                Self::Long { min: -1 }
            }
            "delete.retention.ms"
            | "file.delete.delay.ms"
            | "flush.ms"
            | "min.compaction.lag.ms" => Self::Long { min: 0 },
            "message.timestamp.after.max.ms"
            | "message.timestamp.before.max.ms"
            | "segment.jitter.ms" => Self::Long { min: 0 },
            "flush.messages" | "max.compaction.lag.ms" | "segment.ms" => Self::Long { min: 1 },
            _ => return None,
        })
    }

    /// The `config_type` of DescribeConfigs.
    pub(super) fn wire_type(self) -> i8 {
        match self {
            Self::Boolean => 1,
            Self::Choice(_) => 2,
            Self::Int { .. } | Self::GzipLevel => 3,
            Self::Long { .. } => 5,
            Self::Ratio => 6,
            Self::Policies | Self::Replicas => 7,
        }
    }
}

pub(super) fn is_list(key: &str) -> bool {
    matches!(Kind::of(key), Some(Kind::Policies | Kind::Replicas))
}

/// A value as DescribeConfigs prints it, or `None` if it or its key is invalid.
pub(super) fn canonical(key: &str, value: &str) -> Option<String> {
    let value = value.trim();
    let number = |min: i64, max: i64| {
        value.parse::<i64>().ok().filter(|it| (min..=max).contains(it)).map(|it| it.to_string())
    };
    let items: Vec<_> = value.split(',').map(str::trim).filter(|_| !value.is_empty()).collect();
    match Kind::of(key)? {
        Kind::Boolean => {
            Some(value.to_ascii_lowercase()).filter(|it| it == "true" || it == "false")
        }
        Kind::Choice(choices) => choices.contains(&value).then(|| value.into()),
        Kind::Int { min, max } => number(min.into(), max.into()),
        Kind::Long { min } => number(min, i64::MAX),
        Kind::GzipLevel => number(1, 9).or(number(-1, -1)),
        Kind::Ratio => value
            .parse::<f64>()
            .ok()
            .filter(|it| (0.0..=1.0).contains(it))
            .map(|it| format!("{it:?}")),
        Kind::Policies => {
            let policies: Vec<_> =
                distinct(&items, |it| it).into_iter().map(|(it, _)| *it).collect();
            policies.iter().all(|it| ["compact", "delete"].contains(it)).then(|| policies.join(","))
        }
        Kind::Replicas => {
            let is_number =
                |text: &str| !text.is_empty() && text.bytes().all(|it| it.is_ascii_digit());
            let is_replica = |item: &str| {
                item.split_once(':')
                    .is_some_and(|(partition, broker)| is_number(partition) && is_number(broker))
            };
            (items.concat() == "*" || items.iter().all(|it| it.is_empty() || is_replica(it)))
                .then(|| items.join(","))
        }
    }
}

/// Validates all of a topic's configs, and makes them canonical. Lists stay as they were sent,
/// because later changes edit that text.
pub(super) fn validate(model: &Model, mut configs: Overrides) -> Checked<Overrides> {
    for (key, value) in &mut configs {
        let canonical = canonical(key, value).ok_or(ErrorCode::INVALID_CONFIG)?;
        if !is_list(key) {
            *value = canonical;
        }
    }
    let number = |key| {
        configs.get(key).map_or(model.topic_config("", key), String::as_str).parse::<i64>().ok()
    };
    check(
        number("min.compaction.lag.ms") <= number("max.compaction.lag.ms"),
        ErrorCode::INVALID_CONFIG,
    )?;
    // klamm refuses to promise syncs in a mode that never syncs.
    let promises_syncs = configs.get("flush.messages").is_some_and(|it| it.parse() != Ok(i64::MAX));
    check(
        !promises_syncs || model.cluster.setting("log.durability") != Some("page-cache"),
        ErrorCode::INVALID_CONFIG,
    )?;
    Ok(configs)
}

/// Sets `min.insync.replicas` to a majority of `factor` replicas, unless it is set or the cluster
/// has no such default.
pub(super) fn add_default_min_isr(model: &Model, configs: &mut Overrides, factor: usize) {
    if model.cluster.needs_majority && factor > 1 {
        configs.entry(MIN_ISR.into()).or_insert((factor / 2 + 1).to_string());
    }
}
