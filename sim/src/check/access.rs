//! A node decides on logins and operations by the metadata that it has applied, and never by older metadata than it had before a restart.
//!
//! The model replays the committed metadata log by itself, so it depends neither on snapshots nor on the broker's index of ACLs. A decision is right if
//! any state between the request and its response gives it.

use super::producer_ids::Call;
use crate::plan::security::user_of;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use klamm_core::broker::View;
use klamm_core::collections::SortedMap;
use klamm_core::controller::Entry;
use klamm_core::controller::record::read_entries;
use klamm_core::error::ErrorCode;
use klamm_core::id::{ConnId, Offset, Uuid};
use klamm_core::protocol::{ApiKey, Request, RequestHeader, Response};
use klamm_core::security::ALLOW_EVERYONE;
use klamm_core::security::acl::{Operation, PatternType, Permission};
use klamm_core::wire::batch::Batch;
use klamm_core::wire::records::metadata::SecurityRecord;
use klamm_core::wire::records::security::AccessControlEntryRecord;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;

#[derive(Clone, Debug, Default)]
struct State {
    acls: SortedMap<Uuid, AccessControlEntryRecord>,
    /// The salt identifies a user's password.
    salts: BTreeMap<String, Bytes>,
}

impl State {
    fn allows(&self, user: &str, operation: Operation, topic: &str, by_default: bool) -> bool {
        let applies = |acl: &&AccessControlEntryRecord| match PatternType(acl.pattern_type) {
            PatternType::PREFIXED => topic.starts_with(&acl.resource_name),
            _ => acl.resource_name == topic || acl.resource_name == "*",
        };
        let of_topic = || self.acls.values().filter(applies);
        let has = |permission: Permission, operations: &[Operation]| {
            let own = of_topic().filter(|acl| acl.host == "*" && ["*", user].contains(&acl.principal.trim_start_matches("User:")));
            own.filter(|acl| acl.permission_type == permission.0).any(|acl| operations.contains(&Operation(acl.operation)))
        };
        let implying: &[Operation] = match operation {
            Operation::DESCRIBE => &[Operation::READ, Operation::WRITE],
            Operation::DESCRIBE_CONFIGS => &[Operation::ALTER_CONFIGS],
            _ => &[],
        };
        let is_allowed = has(Permission::ALLOW, &[operation]) || has(Permission::ALLOW, implying);
        !has(Permission::DENY, &[operation, Operation::ALL]) && (is_allowed || (by_default && of_topic().next().is_none()))
    }
}

#[derive(Debug)]
enum Question {
    Operation(Operation, String),
    Login,
}

#[derive(Debug)]
enum Decision {
    Operation { operation: Operation, topic: String, is_allowed: bool, by_default: bool },
    Login { salt: Bytes },
}

#[derive(Debug)]
struct Observation {
    node: u32,
    user: &'static str,
    decision: Decision,
    /// The applied offsets at which it may have been made.
    during: RangeInclusive<Offset>,
}

#[derive(Debug, Default)]
pub(super) struct Access {
    /// The state from each applied offset on.
    history: SortedMap<Offset, State>,
    /// The most that each node has applied since it was formatted.
    reached: SortedMap<u32, Offset>,
    pending: SortedMap<Call, (&'static str, Question, Offset)>,
    /// The salt in the last challenge on each connection.
    challenges: SortedMap<(u32, ConnId), Bytes>,
    /// They wait until the model has the metadata that the node had.
    observations: Vec<Observation>,
}

impl Access {
    pub(super) fn on_formatted(&mut self, node: u32) {
        self.reached.remove(&node);
    }

    /// The node's next process numbers its connections from the start.
    pub(super) fn on_exit(&mut self, node: u32) {
        self.pending.retain(|(of, ..), _| *of != node);
        self.challenges.retain(|(of, _), _| *of != node);
    }

    pub(super) fn on_applied(&mut self, node: u32, applied: Offset) {
        let reached = self.reached.entry(node).or_default();
        *reached = applied.max(*reached);
    }

    pub(super) fn on_request(&mut self, node: u32, conn: ConnId, header: &RequestHeader, request: &Request) {
        if let Some(user) = header.client_id.as_deref().and_then(|id| user_of(id.strip_prefix("client-")?.parse().ok()?))
            && let Some(question) = question(header, request)
        {
            self.pending.insert((node, conn, header.correlation), (user, question, self.reached.get(&node).copied().unwrap_or_default()));
        }
    }

    pub(super) fn on_response(&mut self, call @ (node, conn, _): Call, view: View<'_>, response: &Response) {
        let Some((user, question, from)) = self.pending.remove(&call) else { return };
        let decision = match question {
            Question::Operation(operation, topic) => {
                let by_default = view.static_setting(ALLOW_EVERYONE) == Some("true");
                is_allowed(response).map(|is_allowed| Decision::Operation { operation, topic, is_allowed, by_default })
            }
            Question::Login => self.login((node, conn), response),
        };
        self.observations.extend(decision.map(|decision| Observation { node, user, decision, during: from..=view.applied().max(from) }));
    }

    fn login(&mut self, conn: (u32, ConnId), response: &Response) -> Option<Decision> {
        let Response::SaslAuthenticate(response) = response else { return None };
        let (challenged, text) = (self.challenges.remove(&conn), std::str::from_utf8(&response.auth_bytes).ok()?);
        if text.starts_with("v=") {
            return Some(Decision::Login { salt: challenged.unwrap_or_default() });
        }
        self.challenges.insert(conn, STANDARD.decode(text.split(',').find_map(|part| part.strip_prefix("s="))?).ok()?.into());
        None
    }

    pub(super) fn on_committed(&mut self, batch: &Batch) {
        for (offset, entry) in read_entries(batch).unwrap_or_default() {
            let Entry::Security(record) = entry else { continue };
            let mut state = self.history.values().next_back().cloned().unwrap_or_default();
            if let SecurityRecord::AccessControlEntry(acl) = record {
                state.acls.insert(acl.id, acl);
            } else if let SecurityRecord::RemoveAccessControlEntry(acl) = record {
                state.acls.remove(&acl.id);
            } else if let SecurityRecord::UserScramCredential(credential) = record {
                state.salts.insert(credential.name, credential.salt);
            } else if let SecurityRecord::RemoveUserScramCredential(credential) = record {
                state.salts.remove(&credential.name);
            }
            self.history.insert(offset.plus(1), state);
        }
    }

    /// The wrong decisions among those that were made with metadata up to `committed`.
    pub(super) fn judge(&mut self, committed: Offset) -> Vec<String> {
        let (history, empty) = (&self.history, State::default());
        let due = self.observations.extract_if(.., |observation| *observation.during.end() <= committed);
        let wrong = due.filter(|Observation { user, decision, during, .. }| {
            let first = history.range(..=during.start()).next_back().map_or(&empty, |(_, state)| state);
            ![first].into_iter().chain(history.range(during.clone()).map(|(_, state)| state)).any(|state| match decision {
                Decision::Operation { operation, topic, is_allowed, by_default } => {
                    state.allows(user, *operation, topic, *by_default) == *is_allowed
                }
                Decision::Login { salt } => state.salts.get(*user) == Some(salt),
            })
        });
        wrong.map(describe).collect()
    }
}

fn describe(Observation { node, user, decision, during }: Observation) -> String {
    let (what, details) = match decision {
        Decision::Operation { operation, topic, is_allowed, .. } => (
            if is_allowed { "allowed what its ACLs forbid" } else { "denied what its ACLs allow" },
            format!("{} on {topic}", operation.name()),
        ),
        Decision::Login { .. } => ("accepted a password that its metadata does not have", "SCRAM".to_owned()),
    };
    format!("security: node {node} {what} [{user}: {details}, at metadata offsets {} to {}]", during.start(), during.end())
}

fn question(header: &RequestHeader, request: &Request) -> Option<Question> {
    let (operation, topic) = if let Request::DescribeConfigs(request) = request {
        (Operation::DESCRIBE_CONFIGS, &request.resources.first()?.resource_name)
    } else if let Request::Metadata(request) = request {
        (Operation::DESCRIBE, request.topics.as_ref()?.first()?.name.as_ref()?)
    } else if let Request::Fetch(request) = request {
        (Operation::READ, &request.topics.first()?.topic)
    } else if let Request::Produce(request) = request {
        (Operation::WRITE, &request.topic_data.first()?.name)
    } else {
        return (header.api == ApiKey::SaslAuthenticate).then_some(Question::Login);
    };
    Some(Question::Operation(operation, topic.clone()))
}

fn is_allowed(response: &Response) -> Option<bool> {
    let code = if let Response::DescribeConfigs(response) = response {
        response.results.first()?.error_code
    } else if let Response::Metadata(response) = response {
        response.topics.first()?.error_code
    } else if let Response::Fetch(response) = response {
        response.responses.first()?.partitions.first()?.error_code
    } else if let Response::Produce(response) = response {
        response.responses.first()?.partition_responses.first()?.error_code
    } else {
        return None;
    };
    Some(code != ErrorCode::TOPIC_AUTHORIZATION_FAILED)
}
