//! An operator that switches the throttles for replication (KIP-73) and log directory moves on and
//! off, and removes them before the cluster is healed.

use super::SharedState;
use crate::plan::Plan;
use crate::random::Random as _;
use crate::workload::connection::Connection;
use crate::workload::task::Task;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::rng::{self, Rng};
use klamm_protocol::time::{Instant, Now};
use klamm_protocol::wire::api::incremental_alter_configs::{
    AlterConfigsResource, AlterableConfig, IncrementalAlterConfigsRequest,
};
use klamm_protocol::{Request, Response};
use std::time::Duration;

/// The resource type of a broker in config requests. An empty name means all brokers.
const BROKER: i8 = 4;
const RATES: [&str; 3] = [
    "leader.replication.throttled.rate",
    "follower.replication.throttled.rate",
    "replica.alter.log.dirs.io.max.bytes.per.second",
];

/// Sets the throttle rates. The throttled replicas are configured when topics are created.
pub struct Throttle {
    rate: u64,
    /// From this time on, the throttles are removed repeatedly, because an older request may arrive
    /// late.
    until: Instant,
    shared: SharedState,
    rng: Rng,
    next: Instant,
}

impl Throttle {
    /// Throttles to `rate` bytes per second most of the time.
    #[must_use]
    pub(crate) fn of_plan(plan: &Plan, rate: u64, shared: SharedState) -> Self {
        Self {
            rate,
            until: Instant(plan.load / 4 * 3),
            shared,
            rng: rng::stream(plan.seed, "throttling"),
            next: Instant::default(),
        }
    }
}

impl Task for Throttle {
    fn next(&self) -> Option<Instant> {
        (!self.shared.borrow().draining).then_some(self.next)
    }

    fn send_request(&mut self, now: Now, connection: &mut Connection) {
        let is_late = now.at >= self.until;
        self.next = now.at.after(Duration::from_secs(if is_late { 1 } else { 4 }));
        let set = |name: &str| {
            let value = (!is_late && self.rng.random_ratio(2, 3)).then(|| self.rate.to_string());
            AlterableConfig {
                name: name.to_owned(),
                config_operation: i8::from(value.is_none()),
                value,
            }
        };
        let resources = vec![AlterConfigsResource {
            resource_type: BROKER,
            resource_name: String::new(),
            configs: RATES.map(set).into(),
        }];
        connection.send_request(
            now,
            1,
            Request::IncrementalAlterConfigs(IncrementalAlterConfigsRequest {
                resources,
                ..Default::default()
            }),
        );
    }

    fn on_response(&mut self, _: Now, _: &mut Connection, response: &Response) {
        let Response::IncrementalAlterConfigs(response) = response else { return };
        let refused = response.responses.iter().filter(|result| {
            matches!(result.error_code, ErrorCode::INVALID_CONFIG | ErrorCode::INVALID_REQUEST)
        });
        self.shared.borrow_mut().violations.extend(refused.map(|result| {
            format!(
                "setting a throttle failed with {} [{}]",
                result.error_code,
                result.error_message.as_deref().unwrap_or_default()
            )
        }));
    }
}
