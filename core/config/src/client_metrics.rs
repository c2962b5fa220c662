//! The configs of a client metrics subscription (KIP-714). Names and valid values are Kafka's.

use super::Properties;
use super::table::table;
use klamm_protocol::collections::{SortedMap, SortedSet};
use klamm_protocol::error::ErrorCode;
use klamm_protocol::pattern::Matcher;
use std::ops::RangeInclusive;

/// The subscriptions of a cluster.
pub const SUBSCRIPTIONS_MAX: usize = 100;
/// The values of one subscription together.
const TEXT_BYTES_MAX: usize = 16 << 10;
const INTERVALS_MS: RangeInclusive<i32> = 100..=3_600_000;

table! {
    for SubscriptionKey;

    /// How often clients push, from 100 ms to one hour.
    INTERVAL_MS: Int = 300_000,
    /// Conditions of the form `client_id=REGEX`, all of which a client must meet.
    MATCH: List = "",
    /// Prefixes of metric names, or `*` for all metrics.
    METRICS: List = "",
}

/// What a condition can test.
pub const SELECTORS: [&str; 6] = [
    "client_instance_id",
    "client_id",
    "client_software_name",
    "client_software_version",
    "client_source_address",
    "client_source_port",
];

/// A parsed client metrics subscription.
#[derive(Clone, Debug)]
pub struct Subscription {
    /// `metrics`: the prefixes of the requested metric names.
    pub prefixes: Vec<String>,
    /// `interval.ms`
    pub interval_ms: i32,
    /// By index in `SELECTORS`.
    conditions: SortedMap<usize, Matcher>,
}

type Invalid = (ErrorCode, String);

impl Subscription {
    /// # Errors
    /// The code with which Kafka rejects these configs, and the reason.
    pub fn parse(configs: &Properties) -> Result<Self, Invalid> {
        if let Some(name) = configs.keys().find(|name| ALL.iter().all(|key| key.name != *name)) {
            return Err((
                ErrorCode::INVALID_REQUEST,
                format!("Unknown client metrics configuration: {name}"),
            ));
        }
        if configs.values().map(String::len).sum::<usize>() > TEXT_BYTES_MAX {
            return Err((
                ErrorCode::INVALID_CONFIG,
                format!("A client metrics subscription can have at most {TEXT_BYTES_MAX} bytes."),
            ));
        }
        let interval = configs
            .get(INTERVAL_MS.name)
            .map_or(Ok(INTERVAL_MS.default_value()), |text| text.trim().parse());
        let interval_ms = interval.map_err(|_| {
            (ErrorCode::INVALID_CONFIG, format!("{INTERVAL_MS} must be a number of milliseconds."))
        })?;
        let (prefixes, conditions) = (list(configs, METRICS.name)?, list(configs, MATCH.name)?);
        if !INTERVALS_MS.contains(&interval_ms) {
            return Err((
                ErrorCode::INVALID_REQUEST,
                format!("{INTERVAL_MS} is {interval_ms}, but must be from 100 to 3600000."),
            ));
        }
        let invalid = |text: &str, why: String| {
            (ErrorCode::INVALID_CONFIG, format!("Invalid condition `{text}` in {MATCH}: {why}"))
        };
        let conditions = conditions
            .into_iter()
            .map(|text| condition(text).map_err(|why| invalid(text, why)))
            .collect::<Result<_, _>>()?;
        Ok(Self {
            prefixes: prefixes.into_iter().map(str::to_owned).collect(),
            interval_ms,
            conditions,
        })
    }

    /// `client` has the values of `SELECTORS`.
    pub fn matches(&mut self, client: &[&str; SELECTORS.len()]) -> bool {
        self.conditions
            .iter_mut()
            .all(|(selector, matcher)| matcher.is_text_match(client[*selector]) == Some(true))
    }
}

fn list<'a>(configs: &'a Properties, name: &str) -> Result<Vec<&'a str>, Invalid> {
    let text = configs.get(name).map(|text| text.trim()).filter(|text| !text.is_empty());
    let mut seen = SortedSet::new();
    let items: Vec<&str> = text
        .into_iter()
        .flat_map(|text| text.split(','))
        .map(str::trim)
        .filter(|item| seen.insert(*item))
        .collect();
    if items.contains(&"") {
        Err((ErrorCode::INVALID_CONFIG, format!("{name} has an empty item.")))
    } else {
        Ok(items)
    }
}

fn condition(text: &str) -> Result<(usize, Matcher), String> {
    let parts = text
        .split_once('=')
        .filter(|(_, expression)| !expression.is_empty() && !expression.contains('='));
    let (name, expression) = parts.ok_or("expected NAME=REGEX, with one `=`")?;
    let selector = SELECTORS
        .iter()
        .position(|it| *it == name.trim())
        .ok_or_else(|| format!("expected one of {}", SELECTORS.join(", ")))?;
    Ok((selector, Matcher::reusable(expression.trim())?))
}
