//! The values of configs and request options that a run has used, and those that runs should use.

use klamm_config::{Class, Key, Kind, Valid, group_keys, ineffective, topic_keys};
use klamm_metadata::controller::record::{Record, read};
use klamm_protocol::Request;
use klamm_protocol::collections::SortedSet;
use klamm_protocol::wire::batch::Batch;
use std::ops::RangeInclusive;

const ACKS: &str = "Produce acks";
const FETCH_ISOLATION: &str = "Fetch isolation_level";
const LOOKUP_ISOLATION: &str = "ListOffsets isolation_level";
const LOOKUP_TIME: &str = "ListOffsets timestamp";
const ACQUIRE_MODE: &str = "ShareFetch share_acquire_mode";
const ACKNOWLEDGE_TYPE: &str = "ShareAcknowledge acknowledge_types";

/// The options of the requests that read and write records.
const OPTIONS: [(&str, RangeInclusive<i64>); 6] = [
    (ACKS, -1..=1),
    (FETCH_ISOLATION, 0..=1),
    (LOOKUP_ISOLATION, 0..=1),
    (LOOKUP_TIME, -6..=-1),
    (ACQUIRE_MODE, 0..=1),
    (ACKNOWLEDGE_TYPE, 1..=4),
];

#[derive(Clone, Debug, Default)]
pub(crate) struct Values {
    options: SortedSet<(&'static str, i64)>,
    /// A key and a value, or one item of a list.
    configs: SortedSet<(String, String)>,
}

impl Values {
    pub(super) fn on_request(&mut self, request: &Request) {
        let mut add = |option, value| {
            self.options.insert((option, value));
        };
        if let Request::Produce(request) = request {
            add(ACKS, request.acks.into());
        } else if let Request::Fetch(request) = request {
            add(FETCH_ISOLATION, request.isolation_level.into());
        } else if let Request::ListOffsets(request) = request {
            add(LOOKUP_ISOLATION, request.isolation_level.into());
            let partitions = request.topics.iter().flat_map(|topic| &topic.partitions);
            partitions.for_each(|it| add(LOOKUP_TIME, it.timestamp.0.min(0)));
        } else if let Request::ShareFetch(request) = request {
            add(ACQUIRE_MODE, request.share_acquire_mode.into());
        } else if let Request::ShareAcknowledge(request) = request {
            let partitions = request.topics.iter().flat_map(|topic| &topic.partitions);
            let batches = partitions.flat_map(|it| &it.acknowledgement_batches);
            let kinds = batches.flat_map(|batch| &batch.acknowledge_types);
            kinds.for_each(|kind| add(ACKNOWLEDGE_TYPE, (*kind).into()));
        }
    }

    pub(super) fn on_metadata_batch(&mut self, batch: &Batch) {
        for (_, record) in read(batch).unwrap_or_default() {
            if let Record::Config(config) = record {
                let items = config.value.iter().flat_map(|value| value.split(','));
                self.configs.extend(items.map(|item| (config.name.clone(), item.to_owned())));
            }
        }
    }

    pub(crate) fn add(&mut self, other: &Self) {
        self.options.extend(&other.options);
        self.configs.extend(other.configs.iter().cloned());
    }

    /// The values that should have been used, but were not.
    pub(crate) fn unused(&self) -> Vec<String> {
        let mut unused = Vec::new();
        for (option, values) in OPTIONS {
            let missing = values.filter(|value| !self.options.contains(&(option, *value)));
            unused.extend(missing.map(|value| format!("{option}={value}")));
        }
        for key in topic_keys::ALL.iter().chain(group_keys::ALL) {
            let is_used = |value: &str| self.configs.contains(&(key.name.into(), value.into()));
            let missing = choices(key).filter(|value| !is_used(value));
            unused.extend(missing.map(|value| format!("{}={value}", key.name)));
        }
        unused
    }
}

/// The values with an effect of a key that has only a few. A flag's default needs no record.
fn choices(key: &'static Key) -> impl Iterator<Item = &'static str> {
    let all: &[&str] = match key.valid {
        _ if key.class != Class::Used || key.is_internal => &[],
        Valid::Words(words) => words,
        _ if key.kind == Kind::Boolean && key.default == Some("true") => &["false"],
        _ if key.kind == Kind::Boolean => &["true"],
        Valid::Any
        | Valid::AtLeast(_)
        | Valid::Between(..)
        | Valid::BetweenOr(..)
        | Valid::Throttled => &[],
    };
    all.iter().copied().filter(|value| ineffective::reason(key.name, value).is_none())
}

#[cfg(test)]
mod tests {
    use super::*;
    use klamm_protocol::wire::api::produce::ProduceRequest;

    #[test]
    fn the_tables_say_which_values_are_missing() {
        let mut values = Values::default();
        values.on_request(&ProduceRequest { acks: 1, ..Default::default() }.into());
        values.configs.insert(("compression.type".into(), "lz4".into()));
        let unused = values.unused();
        for (value, is_unused) in [
            ("Produce acks=0", true),
            ("Produce acks=1", false),
            ("compression.type=zstd", true),
            ("compression.type=lz4", false),
            ("share.renew.acknowledge.enable=false", true),
            ("preallocate=true", false),
        ] {
            assert_eq!(unused.iter().any(|it| it == value), is_unused, "{value}");
        }
    }
}
