//! A client's connections and cluster metadata, and the choice of a broker for each request.
//!
//! The producer and the consumer each own one. It does not interpret their requests.

use std::collections::BTreeSet;
use std::time::Duration;

use super::io::{Address, Common};
use super::links::{LinkEffect, Links, Outcome, Peer};
use super::metadata::Metadata;
use super::versions::{Api, Versions};
use super::{Topic, TopicPartition};
use crate::Input;
use klamm_protocol::id::{BrokerId, ConnId, LeaderEpoch};
use klamm_protocol::rng::Rng;
use klamm_protocol::time::Instant;
use klamm_protocol::wire::api::metadata::{MetadataRequest, MetadataRequestTopic};
use klamm_protocol::{Request, Response};

/// The peer supports no version of a request that this client supports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct UnsupportedVersion;

/// The context of a call: a metadata refresh, or a request of the parent.
#[derive(Clone, Debug)]
enum CallContext<P> {
    Metadata,
    Parent(P),
}

#[derive(Clone, Debug)]
pub(super) struct Cluster<P> {
    common: Common,
    rng: Rng,
    links: Links<CallContext<P>>,
    metadata: Metadata,
    is_refreshing: bool,
    /// Index of the next peer to try when none is connected.
    next_peer: usize,
}

impl<P> Cluster<P> {
    pub(super) fn new(common: Common, rng: Rng) -> Self {
        let links = Links::new(common.clone(), rng.clone());
        Self { common, rng, links, metadata: Metadata::new(), is_refreshing: false, next_peer: 0 }
    }

    pub(super) fn rng(&mut self) -> &mut Rng {
        &mut self.rng
    }

    pub(super) fn metadata_and_rng(&mut self) -> (&Metadata, &mut Rng) {
        (&self.metadata, &mut self.rng)
    }

    pub(super) fn metadata(&self) -> &Metadata {
        &self.metadata
    }

    pub(super) fn want(&mut self, topic: &Topic) {
        self.metadata.want(topic);
    }

    pub(super) fn want_only(&mut self, topics: &BTreeSet<Topic>) {
        self.metadata.want_only(topics);
    }

    pub(super) fn invalidate(&mut self) {
        self.metadata.invalidate();
    }

    /// Applies the current leader and its address from an error response (KIP-951). Returns whether
    /// that updated the metadata, in which case the request can be retried without backoff.
    pub(super) fn update_leader(
        &mut self,
        part: &TopicPartition,
        leader: (BrokerId, LeaderEpoch),
        address: Option<Address>,
    ) -> bool {
        // A broker that is missing from the metadata may still have calls in flight at a known
        // address. The next metadata response decides which address is right.
        let is_new = !self.metadata.brokers().contains_key(&leader.0)
            && !self.links.is_known(Peer::Broker(leader.0));
        if let Some(address) = address
            && is_new
            && leader.0.0 >= 0
        {
            self.links.address(Peer::Broker(leader.0), &address);
            self.metadata.add_broker(leader.0, address);
        }
        self.metadata.update_leader(part, leader)
    }

    pub(super) fn poll(&mut self) -> Option<LinkEffect> {
        self.links.poll()
    }

    pub(super) fn close(&mut self) {
        self.links.close();
        self.is_refreshing = false;
    }

    /// Handles a network or timer input. Returns the outcomes of the parent's calls.
    pub(super) fn handle_io<C>(&mut self, now: Instant, input: Input<C>) -> Vec<Outcome<P>> {
        let outcomes = match input {
            Input::Tick | Input::App(_) => self.links.tick(now),
            Input::Connected { conn } => {
                self.links.connected(now, conn);
                Vec::new()
            }
            Input::Closed { conn } => {
                // A leader may have failed, and its partitions may already have a new one.
                self.metadata.invalidate();
                self.links.closed(now, conn)
            }
            Input::Response { call, response } => self.links.on_response(now, call, response),
            Input::Written { call } => self.links.written(call).into_iter().collect(),
        };
        outcomes.into_iter().flat_map(|outcome| self.route_outcome(now, outcome)).collect()
    }

    fn route_outcome(&mut self, now: Instant, outcome: Outcome<CallContext<P>>) -> Vec<Outcome<P>> {
        match outcome {
            Outcome::Response { context: CallContext::Parent(context), response } => {
                vec![Outcome::Response { context, response }]
            }
            Outcome::Written { context: CallContext::Parent(context) } => {
                vec![Outcome::Written { context }]
            }
            Outcome::Written { context: CallContext::Metadata } => {
                unreachable!("a metadata request has a response")
            }
            Outcome::Lost { context: CallContext::Parent(context) } => {
                self.metadata.invalidate();
                vec![Outcome::Lost { context }]
            }
            Outcome::Lost { context: CallContext::Metadata } => {
                self.is_refreshing = false;
                self.metadata.failed(now, self.common.retry_backoff, &mut self.rng);
                Vec::new()
            }
            Outcome::Response { context: CallContext::Metadata, response } => {
                self.is_refreshing = false;
                self.on_metadata_response(now, &response)
            }
        }
    }

    /// Applies a metadata response without a request.
    #[cfg(test)]
    pub(super) fn apply_metadata_for_tests(
        &mut self,
        response: &klamm_protocol::wire::api::metadata::MetadataResponse,
    ) {
        self.metadata.apply(
            Instant::default(),
            Instant::default(),
            self.common.retry_backoff,
            &mut self.rng,
            response,
        );
    }

    fn on_metadata_response(&mut self, now: Instant, response: &Response) -> Vec<Outcome<P>> {
        let Response::Metadata(response) = response else {
            self.metadata.failed(now, self.common.retry_backoff, &mut self.rng);
            return Vec::new();
        };
        let next = now.after(self.common.metadata_max_age);
        self.metadata.apply(now, next, self.common.retry_backoff, &mut self.rng, response);
        let brokers: Vec<(BrokerId, Address)> =
            self.metadata.brokers().iter().map(|(id, address)| (*id, address.clone())).collect();
        let mut lost = Vec::new();
        for (id, address) in brokers {
            lost.extend(self.links.address(Peer::Broker(id), &address));
            lost.extend(self.links.address(Peer::Coordinator(id), &address));
        }
        lost.into_iter().flat_map(|outcome| self.route_outcome(now, outcome)).collect()
    }

    /// Returns the version to use for `api` if the peer is connected, or `Err` if it supports none.
    /// Otherwise starts connecting as soon as the backoff allows, and returns `None`.
    pub(super) fn ready(
        &mut self,
        now: Instant,
        peer: Peer,
        api: Api,
    ) -> Option<Result<i16, UnsupportedVersion>> {
        self.links.ready(now, peer).map(|versions| versions.pick(api).ok_or(UnsupportedVersion))
    }

    /// Sets a peer's address. Returns the calls that were lost at its old address.
    pub(super) fn set_address(
        &mut self,
        now: Instant,
        peer: Peer,
        address: Address,
    ) -> Vec<Outcome<P>> {
        let lost = self.links.address(peer, &address);
        lost.into_iter().flat_map(|outcome| self.route_outcome(now, outcome)).collect()
    }

    /// The connection to a peer, if it is up.
    pub(super) fn conn(&self, peer: Peer) -> Option<ConnId> {
        self.links.conn(peer)
    }

    /// Sends a request that times out after the request timeout plus `extra`.
    pub(super) fn send(
        &mut self,
        now: Instant,
        peer: Peer,
        version: i16,
        request: Request,
        extra: Duration,
        context: P,
    ) {
        let until = now.after(self.common.request_timeout + extra);
        self.links.send(peer, version, request, until, CallContext::Parent(context));
    }

    /// Sends a request that has no response. It must be written within the request timeout.
    pub(super) fn send_without_response(
        &mut self,
        now: Instant,
        peer: Peer,
        version: i16,
        request: Request,
        context: P,
    ) {
        let until = now.after(self.common.request_timeout);
        self.links.send_without_response(
            peer,
            version,
            request,
            until,
            CallContext::Parent(context),
        );
    }

    /// Whether a peer is in reconnect backoff.
    pub(super) fn is_in_backoff(&self, now: Instant, peer: Peer) -> bool {
        self.links.backoff_until(now, peer).is_some()
    }

    /// The next timer. A refresh that is already due is waiting for another input, and is excluded.
    pub(super) fn deadline(&self, now: Instant) -> Option<(Instant, &'static str)> {
        let metadata = Some(self.metadata.due())
            .filter(|due| !self.is_refreshing && *due > now)
            .map(|due| (due, "refresh metadata"));
        metadata.into_iter().chain(self.links.deadline()).min()
    }

    /// Refreshes the metadata if that is due. The parent calls this before each round of sending.
    pub(super) fn begin(&mut self, now: Instant) {
        self.links.begin();
        if self.is_refreshing || self.metadata.due() > now {
            return;
        }
        let Some(peer) = self.any_peer(now) else { return };
        let Some(version) =
            self.links.ready(now, peer).and_then(|versions| versions.pick(Versions::METADATA))
        else {
            return;
        };
        let topics = self.metadata.wanted().map(|topic| MetadataRequestTopic {
            name: Some(topic.to_string()),
            ..Default::default()
        });
        let request = MetadataRequest {
            topics: Some(topics.collect()),
            allow_auto_topic_creation: self.common.auto_create_topics,
            ..Default::default()
        };
        self.is_refreshing = true;
        let until = now.after(self.common.request_timeout);
        self.links.send(peer, version, Request::Metadata(request), until, CallContext::Metadata);
    }

    /// Picks a peer for a request that any broker can serve: the least loaded connected one, else a
    /// known broker, else a bootstrap server.
    pub(super) fn any_peer(&mut self, now: Instant) -> Option<Peer> {
        let brokers = self.metadata.brokers().keys().map(|id| Peer::Broker(*id));
        let bootstrap = (0..self.common.bootstrap.len()).map(Peer::Bootstrap);
        let peers: Vec<Peer> = brokers.chain(bootstrap).collect();
        if let Some(up) = peers
            .iter()
            .filter(|peer| self.links.is_up(**peer))
            .min_by_key(|peer| self.links.outstanding(**peer))
        {
            return Some(*up);
        }
        // Connect to one peer at a time, and move to the next when it fails. If all are in backoff,
        // pick the one whose backoff ends first.
        let available = (0..peers.len())
            .map(|i| (self.next_peer + i) % peers.len())
            .find(|i| self.links.backoff_until(now, peers[*i]).is_none());
        let chosen = available.or_else(|| {
            (0..peers.len()).min_by_key(|i| self.links.backoff_until(now, peers[*i]))
        })?;
        self.next_peer = chosen;
        Some(peers[chosen])
    }
}
