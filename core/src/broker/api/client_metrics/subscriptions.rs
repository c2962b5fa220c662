//! Finds what the cluster's subscriptions ask of one client.

use crate::broker::context::Context;
use klamm_config::Properties;
use klamm_config::client_metrics::{INTERVAL_MS, SELECTORS, SUBSCRIPTIONS_MAX, Subscription};
use klamm_metadata::controller::Image;
use klamm_protocol::collections::SortedSet;
use klamm_protocol::id::Uuid;
use klamm_protocol::required;

/// The prefix that stands for all metrics.
const ALL: &str = "*";

/// The union of the subscriptions that match a client.
pub(super) struct Requested {
    pub(super) prefixes: Vec<String>,
    pub(super) interval_ms: i32,
}

impl Requested {
    /// The same on every broker, so that a client can push to another one than it has asked.
    pub(super) fn subscription_id(&self, instance: Uuid) -> i32 {
        // librdkafka logs each other id.
        if self.prefixes.is_empty() {
            return 0;
        }
        crc32c::crc32c(
            format!("{instance} {} {}", self.interval_ms, self.prefixes.join(",")).as_bytes(),
        )
        .cast_signed()
    }
}

/// The subscriptions of the metadata image, with their expressions compiled.
#[derive(Clone, Debug, Default)]
pub(super) struct Subscriptions {
    configs: Vec<(String, Properties)>,
    parsed: Vec<Subscription>,
}

impl Subscriptions {
    /// `client` has the values of `SELECTORS`.
    pub(super) fn requested(
        &mut self,
        cx: &mut Context,
        image: &Image,
        client: &[&str; SELECTORS.len()],
    ) -> Requested {
        self.refresh(cx, image);
        let (mut prefixes, mut interval_ms) = (SortedSet::new(), INTERVAL_MS.default_value());
        for subscription in &mut self.parsed {
            if required!(SubscriptionMatchesAll, subscription.matches(client)) {
                prefixes.extend(subscription.prefixes.iter().cloned());
                interval_ms = interval_ms.min(subscription.interval_ms);
            }
        }
        let prefixes = if prefixes.contains(ALL) {
            vec![ALL.to_owned()]
        } else {
            prefixes.into_iter().collect()
        };
        Requested { prefixes, interval_ms }
    }

    fn refresh(&mut self, cx: &mut Context, image: &Image) {
        if image.subscriptions().eq(self.configs.iter().map(|(name, configs)| (name, configs))) {
            return;
        }
        self.configs =
            image.subscriptions().map(|(name, configs)| (name.clone(), configs.clone())).collect();
        self.parsed.clear();
        // A Kafka controller accepts more subscriptions, and more syntax.
        for (name, configs) in &self.configs {
            let why = match Subscription::parse(configs) {
                Ok(subscription) if self.parsed.len() < SUBSCRIPTIONS_MAX => {
                    self.parsed.push(subscription);
                    continue;
                }
                Ok(_) => format!("the limit is {SUBSCRIPTIONS_MAX} subscriptions"),
                Err((_, why)) => why,
            };
            cx.warn(format!(
                "ignoring the client metrics subscription {}: {}",
                name.escape_debug(),
                why.escape_debug()
            ));
        }
    }
}
