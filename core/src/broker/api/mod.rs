//! The Kafka API: client connections, admission of requests, and a handler for each API that is not
//! served by a lower component itself.
//!
//! A request passes `connections` (ordering), `admission` (the one place where it can be rejected
//! or forwarded), and then its handler. A handler that cannot respond at once keeps the request in
//! its own `Delayed` set.

pub(crate) mod admission;
pub(crate) mod authentication;
pub(crate) mod authorization;
pub(crate) mod auto_create;
pub(crate) mod client_metrics;
pub(crate) mod cluster;
pub(crate) mod connections;
mod delayed;
pub(crate) mod delete_records;
pub(crate) mod describe_cluster;
pub(crate) mod describe_compaction;
pub(crate) mod describe_configs;
pub(crate) mod describe_topic_partitions;
pub(crate) mod errors;
pub(crate) mod fetch;
pub(crate) mod find_coordinator;
pub(crate) mod forward;
pub(crate) mod leader_hints;
pub(crate) mod list_offsets;
pub(crate) mod log_dirs;
mod log_gate;
pub(crate) mod log_level;
mod max_timestamp;
pub(crate) mod produce;
pub(crate) mod producer_ids;
pub(crate) mod producer_snapshots;
pub(crate) mod security;
mod security_configs;
pub(crate) mod share;
pub(super) mod streams_topics;
mod throttling;
pub(crate) mod topic_metadata;
pub(crate) mod transactions;
pub(crate) mod versions;

use super::context::{Context, Deadline, earliest};
use super::coordination::GroupRuntime;
use super::metadata::MetadataManager;
use super::replica::ReplicaManager;
use authentication::Sender;
use authorization::{Access, may_commit_offsets};
use connections::QueuedRequest;
use klamm_protocol::id::{ConnId, ListenerId};
use klamm_protocol::request::Token;
use klamm_protocol::{ApiKey, Request};
use std::net::SocketAddr;

/// Who sent a request, and in which version.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Origin {
    pub(crate) token: Token,
    pub(crate) version: i16,
    /// `None` for a request that this node has sent to itself.
    pub(crate) listener: Option<ListenerId>,
}

impl Origin {
    pub(crate) fn is_controller_listener(self, cx: &Context) -> bool {
        self.listener.is_some_and(|listener| cx.config().is_controller(listener))
    }
}

/// The handlers that have state. Each keeps it private; the router gives each one the components
/// that it needs.
#[derive(Clone, Debug)]
pub(crate) struct Api {
    pub(crate) connections: connections::Connections,
    pub(crate) authentication: authentication::Authentication,
    pub(crate) admission: admission::Admission,
    pub(crate) forwarder: forward::Forwarder,
    pub(crate) log_gate: log_gate::LogGate,
    pub(crate) produce: produce::ProduceHandler,
    pub(crate) fetch: fetch::FetchHandler,
    pub(crate) share: share::ShareHandler,
    pub(crate) share_offsets: share::offsets::ShareOffsetsHandler,
    pub(crate) list_offsets: list_offsets::ListOffsetsHandler,
    pub(crate) delete_records: delete_records::DeleteRecordsHandler,
    pub(crate) topic_metadata: topic_metadata::MetadataHandler,
    pub(crate) auto_create: auto_create::AutoTopicCreation,
    pub(crate) streams_topics: streams_topics::StreamsTopicCreation,
    pub(crate) log_level: log_level::LogLevel,
    pub(crate) client_metrics: client_metrics::ClientMetrics,
    pub(crate) producer_ids: producer_ids::ProducerIdManager,
    pub(crate) transactions: transactions::coordinator::CoordinatorHandler,
    pub(crate) markers: transactions::markers::MarkerHandler,
    pub(crate) verifier: transactions::verify::Verifier,
}

impl Api {
    pub(crate) fn new(cx: &Context) -> Self {
        Self {
            connections: connections::Connections::default(),
            log_level: log_level::LogLevel::default(),
            client_metrics: client_metrics::ClientMetrics::default(),
            authentication: authentication::Authentication::new(cx.sasl_config().clone()),
            admission: admission::Admission::default(),
            forwarder: forward::Forwarder::default(),
            log_gate: log_gate::LogGate::default(),
            produce: produce::ProduceHandler::default(),
            fetch: fetch::FetchHandler::new(cx),
            share: share::ShareHandler::new(cx),
            share_offsets: share::offsets::ShareOffsetsHandler::default(),
            list_offsets: list_offsets::ListOffsetsHandler::default(),
            delete_records: delete_records::DeleteRecordsHandler::default(),
            topic_metadata: topic_metadata::MetadataHandler::default(),
            auto_create: auto_create::AutoTopicCreation::default(),
            streams_topics: streams_topics::StreamsTopicCreation::default(),
            producer_ids: producer_ids::ProducerIdManager::default(),
            transactions: transactions::coordinator::CoordinatorHandler::default(),
            markers: transactions::markers::MarkerHandler::default(),
            verifier: transactions::verify::Verifier::default(),
        }
    }

    pub(crate) fn on_opened(
        &mut self,
        cx: &Context,
        conn: ConnId,
        listener: ListenerId,
        peer: SocketAddr,
        certificate_name: Option<&str>,
    ) {
        self.connections.add(conn, listener, peer);
        self.authentication.on_opened(cx, conn, listener, peer.ip(), certificate_name);
    }

    /// Takes the next request whose turn has come on its connection. Requests wait here for their
    /// quotas and logs, and writes for the check of their records and for the transaction
    /// coordinator. None of that is started for a sender whom admission will reject.
    pub(crate) fn next_request(
        &mut self,
        cx: &mut Context,
        metadata: &MetadataManager,
        replicas: &ReplicaManager,
        groups: &GroupRuntime,
    ) -> Option<(Token, QueuedRequest)> {
        let (image, mut throttled) = (metadata.image(), Vec::new());
        let next = self.connections.next_request(cx, |cx, conn, request| {
            let sender = self.authentication.sender(cx, conn);
            let Sender::Client(identity) = &sender else { return true };
            if let Some(until) =
                self.admission.throttling.inherited_throttle(cx, image, (conn, identity), request)
            {
                throttled.push((conn, until));
                return false;
            }
            if !self.log_gate.admits(cx, image, replicas, (conn, sender.restricted(cx)), request) {
                return false;
            }
            if !matches!(request.header.api, ApiKey::Produce | ApiKey::TxnOffsetCommit) {
                return true;
            }
            let mut access = sender
                .restricted(cx)
                .map(|identity| Access::new(cx, metadata, identity, "Produce"));
            if let Request::TxnOffsetCommit(body) = &request.body {
                let writer = transactions::offsets::writer(request.header.version, body);
                let partition = groups.loaded_partition(image, &body.group_id);
                return !may_commit_offsets(access.as_ref(), image, request.header.version, body)
                    || self.verifier.admits(
                        cx,
                        image,
                        replicas,
                        conn,
                        writer,
                        partition.into_iter(),
                    );
            }
            if let Some(access) = &mut access {
                produce::authorize(access, request);
            }
            self.produce.gate.admits(cx, image, replicas, conn, request)
                && produce::transactional_writes(image, replicas, request).is_none_or(
                    |(writer, partitions)| {
                        self.verifier.admits(
                            cx,
                            image,
                            replicas,
                            conn,
                            writer,
                            partitions.into_iter(),
                        )
                    },
                )
        });
        for (conn, until) in throttled {
            self.connections.throttle(cx, conn, until);
        }
        next
    }

    /// Drops the delayed requests of a closed connection. Its appends stay in the logs.
    pub(crate) fn on_closed(&mut self, replicas: &mut ReplicaManager, conn: ConnId) {
        self.connections.remove(conn);
        self.authentication.on_closed(conn);
        self.admission.on_closed(conn);
        self.forwarder.on_closed(conn);
        self.log_gate.on_closed(conn);
        self.produce.on_closed(conn);
        self.fetch.on_closed(replicas, conn);
        self.list_offsets.on_closed(conn);
        self.delete_records.on_closed(conn);
        self.topic_metadata.on_closed(conn);
        self.markers.on_closed(conn);
        self.verifier.on_closed(conn);
        self.client_metrics.on_closed(conn);
    }

    pub(crate) fn deadline(&self) -> Deadline {
        earliest([
            self.produce.deadline(),
            self.log_gate.deadline(),
            self.fetch.deadline(),
            self.delete_records.deadline(),
            self.topic_metadata.deadline(),
            self.forwarder.deadline(),
            self.producer_ids.deadline(),
            self.connections.deadline(),
            self.markers.deadline(),
            self.authentication.deadline(),
        ])
    }

    /// Fires the expired timers of all handlers.
    pub(crate) fn on_timer(
        &mut self,
        cx: &mut Context,
        metadata: &MetadataManager,
        replicas: &ReplicaManager,
    ) {
        self.produce.on_timer(cx, replicas);
        self.log_gate.release(cx, metadata.image(), replicas, &mut self.connections);
        self.fetch.on_timer(cx);
        self.delete_records.on_timer(cx, metadata.image(), replicas);
        self.topic_metadata.on_timer(cx);
        self.forwarder.on_timer(cx, metadata.is_active());
        self.producer_ids.on_timer(cx);
        self.connections.on_timer(cx, metadata.image());
        self.markers.on_timer(cx);
        self.authentication.on_timer(cx);
    }
}

#[cfg(test)]
mod tests;
