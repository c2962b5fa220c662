//! A command's access to the cluster. It keeps the requests and responses for the checks.

use crate::plan::Plan;
use crate::workload::script::{Outcome, Script, ScriptTransport, require};
use crate::world::actor::{ClientId, first_error, node_address};
use klamm_client::admin::{Brokers, Console};
use klamm_protocol::address::Address;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::Offset;
use klamm_protocol::time::{Instant, Timestamp};
use klamm_protocol::topic::TopicPartition;
use klamm_protocol::{ApiKey, Request, Response};
use klamm_spec::Transport as _;
use std::collections::BTreeMap;
use std::time::Duration;

pub(super) type Offsets = BTreeMap<TopicPartition, Offset>;

pub(super) struct Session {
    pub(super) script: Script,
    transport: ScriptTransport,
    /// The first one is the bootstrap broker.
    brokers: Vec<u32>,
    /// The command is interrupted after this many more requests.
    requests_left: usize,
    /// The version, the request and the response of each exchange since `begin`.
    pub(super) exchanges: Vec<(i16, Request, Response)>,
}

impl Session {
    pub(super) fn new(script: &Script, id: ClientId, plan: &Plan) -> Self {
        let brokers: Vec<u32> = plan.brokers().collect();
        let transport = ScriptTransport::new(script.fork(), id, brokers[0]);
        Self { script: script.fork(), transport, brokers, requests_left: 0, exchanges: Vec::new() }
    }

    /// Starts a command that may send so many requests.
    pub(super) fn begin(&mut self, requests: usize) {
        self.brokers.rotate_left(1);
        self.requests_left = requests;
        self.exchanges.clear();
    }

    pub(super) fn have_faults_ended(&self) -> bool {
        self.script.shared().borrow().healed_since.is_some()
    }

    pub(super) fn bootstrap(&self) -> u32 {
        self.brokers[0]
    }

    pub(super) async fn coordinator(&self, group: &str) -> Outcome<Address> {
        self.script.coordinator(self.bootstrap(), 0, group).await.map(node_address)
    }

    /// A command that has succeeded cannot have received an error from one of these APIs.
    pub(super) fn require_no_error(&self, apis: &[ApiKey]) -> Outcome {
        let mut all = self.exchanges.iter().filter(|(_, request, _)| apis.contains(&request.api()));
        all.try_for_each(|(version, request, response)| {
            let what = format!("the error in a successful command's {:?}", request.api());
            require(&what, first_error(*version, response), ErrorCode::NONE)
        })
    }

    /// What leaders have returned for this timestamp, without regard to transactions.
    pub(super) fn listed(&self, time: i64) -> Offsets {
        let mut listed = Offsets::new();
        for (_, request, response) in &self.exchanges {
            if let (Request::ListOffsets(asked), Response::ListOffsets(found)) = (request, response)
                && (asked.topics[0].partitions[0].timestamp.0, asked.isolation_level) == (time, 0)
            {
                for topic in &found.topics {
                    for it in topic.partitions.iter().filter(|it| it.error_code.is_none()) {
                        let part = TopicPartition::new(&*topic.name, it.partition_index.0);
                        listed.insert(part, it.offset);
                    }
                }
            }
        }
        listed
    }

    /// The offsets of a group in the last response that has them.
    pub(super) fn fetched(&self, group: &str) -> Option<Offsets> {
        macro_rules! offsets {
            ($topics:expr) => {{
                let all = $topics.iter().flat_map(|t| t.partitions.iter().map(move |it| (t, it)));
                all.filter(|(_, it)| it.committed_offset.0 >= 0)
                    .map(|(t, it)| (TopicPartition::new(&*t.name, it.partition_index.0), it))
                    .map(|(part, it)| (part, it.committed_offset))
                    .collect()
            }};
        }
        self.exchanges.iter().rev().find_map(|(version, _, response)| {
            let Response::OffsetFetch(response) = response else { return None };
            let found =
                response.groups.iter().find(|it| it.group_id == group && it.error_code.is_none());
            Some(if *version < 8 { offsets!(response.topics) } else { offsets!(found?.topics) })
        })
    }
}

impl Brokers for Session {
    type Error = String;

    fn error(message: String) -> String {
        message
    }

    async fn send(
        &mut self,
        to: Option<&Address>,
        request: Request,
        max: i16,
    ) -> Outcome<Response> {
        self.requests_left = self.requests_left.checked_sub(1).ok_or("interrupted")?;
        let to = to.cloned().unwrap_or_else(|| node_address(self.bootstrap()));
        let version = self.negotiate(&to, request.api(), max).await?;
        let response =
            self.transport.call(Some((to.host, to.port)), version, request.clone()).await?;
        self.exchanges.push((version, request, response.clone()));
        Ok(response)
    }

    async fn negotiate(&mut self, _: &Address, api: ApiKey, max: i16) -> Outcome<i16> {
        Ok(max.min(*api.versions().end()))
    }

    fn now(&self) -> Instant {
        self.script.now()
    }

    async fn sleep(&mut self, duration: Duration) {
        self.script.sleep(duration).await;
    }
}

impl Console for Session {
    fn refusal(what: &str, code: ErrorCode, _: Option<&str>) -> String {
        format!("{what}: {code}")
    }

    fn warn(_: &str) {}

    fn format_time(time: Timestamp) -> String {
        time.0.to_string()
    }
}
