//! A node decides on logins, operations and throttle times by the metadata that it has applied, and
//! never by older metadata than it had before a restart.
//!
//! The model replays the committed metadata log by itself, so it depends neither on snapshots nor
//! on the broker's index of ACLs. A decision is right if any state between the request and its
//! response gives it.

use super::quotas::{Quotas, Transfer, Usage};
use crate::check::Facts;
use crate::check::exchanges::Call;
use crate::check::rule::{Node, Rule};
use crate::plan::security::CLIENT_RANGE;
use crate::plan::security::{BATCH_BYTES, user_of};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use klamm_core::broker::{Effect, Input, View};
use klamm_log::partition::Partition;
use klamm_metadata::controller::record::{Record, read};
use klamm_metadata::invariant::Verdict;
use klamm_metadata::security::acl::{Operation, PatternType, Permission};
use klamm_metadata::security::quota::{CONSUMER_BYTE_RATE, PRODUCER_BYTE_RATE};
use klamm_protocol::Response;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{ConnId, Offset, Uuid};
use klamm_protocol::wire::batch::Batch;
use klamm_protocol::wire::records::security::AccessControlEntryRecord;
use klamm_spec::reads::with_topics;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;

const DENIED: ErrorCode = ErrorCode::TOPIC_AUTHORIZATION_FAILED;

#[derive(Clone, Debug, Default)]
struct State {
    acls: SortedMap<Uuid, AccessControlEntryRecord>,
    /// The salt identifies a user's password.
    salts: BTreeMap<String, Bytes>,
    quotas: Quotas,
}

impl State {
    fn allows(&self, user: &str, operation: Operation, topic: &str, by_default: bool) -> bool {
        let applies = |acl: &&AccessControlEntryRecord| match PatternType(acl.pattern_type) {
            PatternType::PREFIXED => topic.starts_with(&acl.resource_name),
            _ => acl.resource_name == topic || acl.resource_name == "*",
        };
        let of_topic = || self.acls.values().filter(applies);
        let has = |permission: Permission, operations: &[Operation]| {
            let own = of_topic().filter(|acl| {
                ["*", CLIENT_RANGE].contains(&acl.host.as_str())
                    && ["*", user].contains(&acl.principal.trim_start_matches("User:"))
            });
            own.filter(|acl| acl.permission_type == permission.0)
                .any(|acl| operations.contains(&Operation(acl.operation)))
        };
        let implying: &[Operation] = match operation {
            Operation::DESCRIBE => &[Operation::READ, Operation::WRITE],
            Operation::DESCRIBE_CONFIGS => &[Operation::ALTER_CONFIGS],
            _ => &[],
        };
        let is_allowed = has(Permission::ALLOW, &[operation]) || has(Permission::ALLOW, implying);
        !has(Permission::DENY, &[operation, Operation::ALL])
            && (is_allowed || (by_default && of_topic().next().is_none()))
    }
}

#[derive(Debug)]
enum Decision {
    Operation {
        operation: Operation,
        topic: String,
        is_allowed: bool,
        by_default: bool,
    },
    Login {
        salt: Bytes,
    },
    /// A response to a session that has logged in with this salt.
    Served {
        salt: Bytes,
    },
    Throttle(Transfer),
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
pub(crate) struct Access {
    /// The state from each applied offset on.
    history: SortedMap<Offset, State>,
    /// The most that each node has applied since it was formatted.
    max_applied: SortedMap<u32, Offset>,
    /// The client and the user of each request, and what its node had applied.
    pending: SortedMap<Call, (u32, &'static str, Offset)>,
    /// The salt in the last challenge on each connection.
    challenges: SortedMap<(u32, ConnId), Bytes>,
    /// The salt with which each connection has logged in.
    sessions: SortedMap<(u32, ConnId), Bytes>,
    /// They wait until the model has the metadata that the node had.
    observations: Vec<Observation>,
    usage: Usage,
}

impl Rule for Access {
    fn on_formatted(&mut self, _: &Facts, node: u32) {
        self.max_applied.remove(&node);
    }

    /// The node's next process numbers its connections from the start.
    fn on_exit(&mut self, node: u32) {
        self.pending.retain(|(of, ..), _| *of != node);
        self.challenges.retain(|(of, _), _| *of != node);
        self.sessions.retain(|(of, _), _| *of != node);
    }

    fn on_applied(&mut self, node: Node<'_>) -> Verdict {
        let max_applied = self.max_applied.entry(node.id).or_default();
        *max_applied = node.view.applied().max(*max_applied);
        Ok(())
    }

    fn on_input(&mut self, _: &Facts, node: u32, input: &Input) {
        if let Input::Request { conn, header, .. } = input
            && let Some(client) =
                header.client_id.as_deref().and_then(|id| id.strip_prefix("client-")?.parse().ok())
            && let Some(user) = user_of(client)
        {
            let applied = self.max_applied.get(&node).copied().unwrap_or_default();
            self.pending.insert((node, *conn, header.correlation), (client, user, applied));
        }
    }

    fn on_effect(&mut self, node: Node<'_>, effect: &Effect) -> Verdict {
        if let Effect::Reply { conn, correlation, body, .. } = effect {
            self.observe(node, (node.id, *conn, *correlation), body);
        }
        Ok(())
    }

    fn on_commit(&mut self, _: Node<'_>, partition: &Partition, batch: &Batch) -> Verdict {
        if partition.id != View::METADATA {
            return Ok(());
        }
        for (offset, record) in read(batch).unwrap_or_default() {
            if let Record::AccessControlEntry(acl) = record {
                self.state_after(offset).acls.insert(acl.id, acl);
            } else if let Record::RemoveAccessControlEntry(acl) = record {
                self.state_after(offset).acls.remove(&acl.id);
            } else if let Record::UserScramCredential(credential) = record {
                self.state_after(offset).salts.insert(credential.name, credential.salt);
            } else if let Record::RemoveUserScramCredential(credential) = record {
                self.state_after(offset).salts.remove(&credential.name);
            } else if let Record::ClientQuota(quota) = record {
                self.state_after(offset).quotas.apply(quota);
            }
        }
        Ok(())
    }

    /// Judges the decisions that were made with metadata that is known to be committed.
    fn after_event(&mut self, node: Node<'_>) -> Verdict {
        if self.observations.is_empty() {
            return Ok(());
        }
        self.find_wrong(node.facts.committed_high(View::METADATA)).map_or(Ok(()), Err)
    }
}

impl Access {
    fn observe(&mut self, at: Node<'_>, call @ (node, conn, _): Call, response: &Response) {
        let Some((client, user, from)) = self.pending.remove(&call) else { return };
        let Node { view, facts, .. } = at;
        let process = (node, at.state().process.id);
        // A node's file may be wrong about `allow.everyone.if.no.acl.found`.
        let knobs = facts.run.as_ref().and_then(|run| run.plan.security);
        let by_default = knobs.is_some_and(|knobs| knobs.allows_by_default);
        let operation = |(operation, topic, code)| Decision::Operation {
            operation,
            topic,
            is_allowed: code != DENIED,
            by_default,
        };
        let transfer = transferred(response).map(|(key, bytes, throttle_ms)| {
            let at = facts.now as f64 / 1e9;
            let throttle = f64::from(throttle_ms) / 1e3;
            Decision::Throttle(Transfer { key, client, process, at, bytes, throttle })
        });
        let decisions = operations(response)
            .into_iter()
            .map(operation)
            .chain(transfer)
            .chain(self.login((node, conn), response));
        self.observations.extend(decisions.map(|decision| Observation {
            node,
            user,
            decision,
            during: from..=view.applied().max(from),
        }));
        // A request that was waiting when its credential changed must get no response either.
        if let Some(salt) = self.sessions.get(&(node, conn))
            && !matches!(response, Response::SaslHandshake(_) | Response::SaslAuthenticate(_))
        {
            let before = self.max_applied.get(&node).copied().unwrap_or_default();
            let decision = Decision::Served { salt: salt.clone() };
            let during = before..=view.applied().max(before);
            self.observations.push(Observation { node, user, decision, during });
        }
    }

    fn login(&mut self, conn: (u32, ConnId), response: &Response) -> Option<Decision> {
        let Response::SaslAuthenticate(response) = response else { return None };
        let challenged = self.challenges.remove(&conn);
        let text = std::str::from_utf8(&response.auth_bytes).ok()?;
        if text.starts_with("v=") {
            let salt = challenged.unwrap_or_default();
            self.sessions.insert(conn, salt.clone());
            return Some(Decision::Login { salt });
        }
        self.challenges.insert(
            conn,
            STANDARD.decode(text.split(',').find_map(|part| part.strip_prefix("s="))?).ok()?.into(),
        );
        None
    }

    /// Adds a copy of the latest state to the history, for the record at `offset` to change.
    fn state_after(&mut self, offset: Offset) -> &mut State {
        let latest = self.history.values().next_back().cloned().unwrap_or_default();
        self.history.entry(offset.plus(1)).or_insert(latest)
    }

    fn find_wrong(&mut self, committed: Offset) -> Option<String> {
        let history = &self.history;
        let empty = State::default();
        let due =
            self.observations.extract_if(.., |observation| *observation.during.end() <= committed);
        let wrong = due.filter(|Observation { user, decision, during, .. }| {
            let first =
                history.range(..=during.start()).next_back().map_or(&empty, |(_, state)| state);
            let mut states =
                [first].into_iter().chain(history.range(during.clone()).map(|(_, state)| state));
            match decision {
                Decision::Operation { operation, topic, is_allowed, by_default } => {
                    !states.any(|it| it.allows(user, *operation, topic, *by_default) == *is_allowed)
                }
                Decision::Login { salt } | Decision::Served { salt } => {
                    !states.any(|it| it.salts.get(*user) == Some(salt))
                }
                Decision::Throttle(transfer) => !self.usage.charge(
                    transfer,
                    states.map(|it| it.quotas.allowance(user, transfer)).collect(),
                ),
            }
        });
        wrong.map(describe).next()
    }
}

fn describe(Observation { node, user, decision, during }: Observation) -> String {
    let (what, details) = match decision {
        Decision::Operation { operation, topic, is_allowed, .. } => (
            if is_allowed { "allowed what its ACLs forbid" } else { "denied what its ACLs allow" },
            format!("{} on {topic}", operation.name()),
        ),
        Decision::Login { .. } => {
            ("accepted a password that its metadata does not have", "SCRAM".to_owned())
        }
        Decision::Served { .. } => {
            ("served a session whose user was deleted or has a new password", "SCRAM".to_owned())
        }
        Decision::Throttle(it) => (
            "did not throttle a client as its quota requires",
            format!("{}, {} bytes, throttled for {} s", it.key, it.bytes.end(), it.throttle),
        ),
    };
    format!(
        "node {node} {what} [{user}: {details}, at metadata offsets {} to {}]",
        during.start(),
        during.end()
    )
}

/// The operation, the topic and the error code of each result in a response.
fn operations(response: &Response) -> Vec<(Operation, String, ErrorCode)> {
    if let Response::DescribeConfigs(response) = response {
        response
            .results
            .iter()
            .map(|it| (Operation::DESCRIBE_CONFIGS, it.resource_name.clone(), it.error_code))
            .collect()
    } else if let Response::Metadata(response) = response {
        response
            .topics
            .iter()
            .map(|it| (Operation::DESCRIBE, it.name.clone().unwrap_or_default(), it.error_code))
            .collect()
    } else if let Response::Fetch(response) = response {
        let all = with_topics(&response.responses, |it| &it.partitions);
        all.map(|(topic, it)| (Operation::READ, topic.topic.clone(), it.error_code)).collect()
    } else if let Response::Produce(response) = response {
        let all = with_topics(&response.responses, |it| &it.partition_responses);
        all.map(|(topic, it)| (Operation::WRITE, topic.name.clone(), it.error_code)).collect()
    } else {
        Vec::new()
    }
}

/// The quota that a response is subject to, the bytes that count, and its throttle time. A denied
/// batch need not count.
fn transferred(response: &Response) -> Option<(&'static str, RangeInclusive<usize>, i32)> {
    if let Response::Fetch(fetch) = response {
        let bytes = fetch
            .responses
            .iter()
            .flat_map(|topic| &topic.partitions)
            .flat_map(|it| &it.records)
            .map(|it| it.len())
            .sum();
        return Some((CONSUMER_BYTE_RATE, bytes..=bytes, fetch.throttle_time_ms));
    }
    let Response::Produce(produce) = response else { return None };
    let is_denied = operations(response).iter().any(|(.., code)| *code == DENIED);
    Some((
        PRODUCER_BYTE_RATE,
        if is_denied { 0 } else { BATCH_BYTES }..=BATCH_BYTES,
        produce.throttle_time_ms,
    ))
}
