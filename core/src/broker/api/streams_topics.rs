//! Creates the internal topics of streams groups. The request goes to the controller in the
//! member's name, so its ACLs and quotas apply.
//!
//! Each heartbeat of a group with missing topics repeats the attempt, and reports why the previous
//! one failed.

use super::authentication::Sender;
use crate::broker::context::{CallOutcome, Calls, Context};
use crate::broker::io::Lane;
use klamm_metadata::controller::image::Image;
use klamm_metadata::security::acl::{CLUSTER_NAME, Operation, ResourceType};
use klamm_metadata::security::{Authorizer, Identity};
use klamm_protocol::collections::SortedMap;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{CallId, CorrelationId};
use klamm_protocol::wire::api::create_topics::{
    CreatableTopic, CreatableTopicResult, CreateTopicsRequest,
};
use klamm_protocol::{ApiKey, RequestHeader, Response, decode_response, encode_request};

/// Every supported controller has this version of `CreateTopics`.
const VERSION: i16 = 7;
/// Groups with a request in flight, and groups whose last failure is kept.
const GROUPS_MAX: usize = 100;
const FAILURE_BYTES_MAX: usize = 2000;

#[derive(Clone, Debug, Default)]
pub(crate) struct StreamsTopicCreation {
    /// By group.
    failures: SortedMap<String, String>,
    calls: Calls<String>,
}

impl StreamsTopicCreation {
    pub(crate) fn create(
        &mut self,
        cx: &mut Context,
        sender: &Sender,
        header: RequestHeader,
        group: String,
        topics: Vec<CreatableTopic>,
    ) {
        let Sender::Client(identity) = sender else { return };
        if topics.is_empty() || self.calls.is_in_flight(&group) || self.calls.len() >= GROUPS_MAX {
            return;
        }
        let header = RequestHeader {
            api: ApiKey::CreateTopics,
            version: VERSION,
            correlation: CorrelationId(0),
            ..header
        };
        let request =
            CreateTopicsRequest { topics, timeout_ms: 30_000, ..Default::default() }.into();
        let frame = encode_request(&header, &request).bytes().expect("the request is in memory");
        self.calls.send_to_controller(
            cx,
            Lane::Forward,
            identity.envelope(frame.slice(4..)),
            group,
        );
    }

    /// Why the group's last attempt failed.
    pub(crate) fn failure(&self, group: &str) -> Option<String> {
        self.failures.get(group).map(|why| format!("Creation failed: {why}"))
    }

    pub(crate) fn awaits_call(&self, call: CallId) -> bool {
        self.calls.contains(call)
    }

    pub(crate) fn on_response(&mut self, cx: &mut Context, call: CallId, outcome: CallOutcome) {
        let (Some(group), Ok(Response::Envelope(envelope))) = (self.calls.take(call), outcome)
        else {
            return;
        };
        let response = envelope
            .response_data
            .and_then(|data| decode_response(ApiKey::CreateTopics, VERSION, data).ok());
        let Some((_, Response::CreateTopics(response))) = response else { return };
        let transient = [
            ErrorCode::NONE,
            ErrorCode::TOPIC_ALREADY_EXISTS,
            ErrorCode::NOT_CONTROLLER,
            ErrorCode::REQUEST_TIMED_OUT,
        ];
        let describe = |it: &CreatableTopicResult| {
            format!(
                "{} ({})",
                it.name,
                it.error_message.as_deref().unwrap_or(it.error_code.message())
            )
        };
        let failed: Vec<_> = response
            .topics
            .iter()
            .filter(|it| !transient.contains(&it.error_code))
            .take(3)
            .map(describe)
            .collect();
        let (before, mut failure) = (self.failures.remove(&group), failed.join(", "));
        if failure.is_empty() {
            return;
        }
        failure.truncate(failure.floor_char_boundary(FAILURE_BYTES_MAX));
        if self.failures.len() >= GROUPS_MAX {
            self.failures.pop_first();
        } else if before.is_none() {
            let name = &group[..group.floor_char_boundary(256)];
            cx.warn(format!(
                "cannot create the internal topics of streams group {name:?}: {}",
                failure.escape_debug()
            ));
        }
        self.failures.insert(group, failure);
    }
}

/// As in Kafka, no topic is created unless the member may create all. `restricted` is the member,
/// if ACLs apply to it.
pub(crate) fn denial(
    authorizer: &Authorizer,
    image: &Image,
    restricted: Option<&Identity>,
    topics: &[CreatableTopic],
) -> Option<String> {
    let identity = restricted?;
    let allows = |resource, name: &str| {
        authorizer.allows(image.security().acls(), identity, Operation::CREATE, resource, name)
    };
    let names = topics.iter().map(|topic| topic.name.as_str());
    let denied: Vec<_> = names.filter(|name| !allows(ResourceType::TOPIC, name)).take(10).collect();
    (!denied.is_empty() && !allows(ResourceType::CLUSTER, CLUSTER_NAME))
        .then(|| format!("Unauthorized to CREATE on topics {}", denied.join(", ")))
}
