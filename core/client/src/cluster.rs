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
pub(super) struct Unspoken;

/// The context of a call: a metadata refresh, or a request of the parent.
#[derive(Clone, Debug)]
enum Note<P> {
    Metadata,
    Parent(P),
}

#[derive(Clone, Debug)]
pub(super) struct Cluster<P> {
    common: Common,
    rng: Rng,
    links: Links<Note<P>>,
    metadata: Metadata,
    asking: bool,
    /// Index of the next peer to try when none is connected.
    turn: usize,
}

impl<P> Cluster<P> {
    pub(super) fn new(common: Common, rng: Rng) -> Self {
        let links = Links::new(common.clone(), rng.clone());
        Self { common, rng, links, metadata: Metadata::new(), asking: false, turn: 0 }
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
    pub(super) fn told(
        &mut self,
        part: &TopicPartition,
        leader: (BrokerId, LeaderEpoch),
        address: Option<Address>,
    ) -> bool {
        // A broker that is missing from the metadata may still have calls in flight at a known
        // address. The next metadata response decides which address is right.
        let is_new = !self.metadata.brokers().contains_key(&leader.0)
            && !self.links.is_known(Peer::Broker(leader.0));
        if let Some(address) = address.filter(|_| is_new && leader.0.0 >= 0) {
            self.links.address(Peer::Broker(leader.0), &address);
            self.metadata.add_broker(leader.0, address);
        }
        self.metadata.told(part, leader)
    }

    pub(super) fn poll(&mut self) -> Option<LinkEffect> {
        self.links.poll()
    }

    pub(super) fn close(&mut self) {
        self.links.close();
        self.asking = false;
    }

    /// Handles a network or timer input. Returns the outcomes of the parent's calls.
    pub(super) fn absorb<C>(&mut self, now: Instant, input: Input<C>) -> Vec<Outcome<P>> {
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
            Input::Answer { call, response } => self.links.answered(now, call, response),
            Input::Written { call } => self.links.written(call).into_iter().collect(),
        };
        outcomes.into_iter().flat_map(|outcome| self.sort(now, outcome)).collect()
    }

    fn sort(&mut self, now: Instant, outcome: Outcome<Note<P>>) -> Vec<Outcome<P>> {
        match outcome {
            Outcome::Answered { of: Note::Parent(of), response } => {
                vec![Outcome::Answered { of, response }]
            }
            Outcome::Written { of: Note::Parent(of) } => vec![Outcome::Written { of }],
            Outcome::Written { of: Note::Metadata } => unreachable!("it is answered"),
            Outcome::Lost { of: Note::Parent(of) } => {
                self.metadata.invalidate();
                vec![Outcome::Lost { of }]
            }
            Outcome::Lost { of: Note::Metadata } => {
                self.asking = false;
                self.metadata.failed(now, self.common.retry_backoff, &mut self.rng);
                Vec::new()
            }
            Outcome::Answered { of: Note::Metadata, response } => {
                self.asking = false;
                self.learn(now, &response)
            }
        }
    }

    /// Applies a metadata response without a request.
    #[cfg(test)]
    pub(super) fn learn_for_tests(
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

    fn learn(&mut self, now: Instant, response: &Response) -> Vec<Outcome<P>> {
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
        lost.into_iter().flat_map(|outcome| self.sort(now, outcome)).collect()
    }

    /// Returns the version to use for `api` if the peer is connected, or `Err` if it supports none.
    /// Otherwise starts connecting as soon as the backoff allows, and returns `None`.
    pub(super) fn ready(
        &mut self,
        now: Instant,
        peer: Peer,
        api: Api,
    ) -> Option<Result<i16, Unspoken>> {
        self.links.ready(now, peer).map(|versions| versions.pick(api).ok_or(Unspoken))
    }

    /// Sets a peer's address. Returns the calls that were lost at its old address.
    pub(super) fn set_address(
        &mut self,
        now: Instant,
        peer: Peer,
        address: Address,
    ) -> Vec<Outcome<P>> {
        let lost = self.links.address(peer, &address);
        lost.into_iter().flat_map(|outcome| self.sort(now, outcome)).collect()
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
        of: P,
    ) {
        let until = now.after(self.common.request_timeout + extra);
        self.links.send(peer, version, request, until, Note::Parent(of));
    }

    /// Sends a request that has no response. It must be written within the request timeout.
    pub(super) fn send_unanswered(
        &mut self,
        now: Instant,
        peer: Peer,
        version: i16,
        request: Request,
        of: P,
    ) {
        let until = now.after(self.common.request_timeout);
        self.links.send_unanswered(peer, version, request, until, Note::Parent(of));
    }

    /// Whether a peer is in reconnect backoff.
    pub(super) fn is_resting(&self, now: Instant, peer: Peer) -> bool {
        self.links.resting_until(now, peer).is_some()
    }

    /// The next timer. A refresh that is already due is waiting for another input, and is excluded.
    pub(super) fn deadline(&self, now: Instant) -> Option<(Instant, &'static str)> {
        let metadata = Some(self.metadata.due())
            .filter(|due| !self.asking && *due > now)
            .map(|due| (due, "refresh metadata"));
        metadata.into_iter().chain(self.links.deadline()).min()
    }

    /// Refreshes the metadata if that is due. The parent calls this before each round of sending.
    pub(super) fn begin(&mut self, now: Instant) {
        self.links.begin();
        if self.asking || self.metadata.due() > now {
            return;
        }
        let Some(peer) = self.anyone(now) else { return };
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
        self.asking = true;
        let until = now.after(self.common.request_timeout);
        self.links.send(peer, version, Request::Metadata(request), until, Note::Metadata);
    }

    /// Picks a peer for a request that any broker can serve: the least loaded connected one, else a
    /// known broker, else a bootstrap server.
    pub(super) fn anyone(&mut self, now: Instant) -> Option<Peer> {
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
        let awake = (0..peers.len())
            .map(|i| (self.turn + i) % peers.len())
            .find(|i| self.links.resting_until(now, peers[*i]).is_none());
        let chosen = awake.or_else(|| {
            (0..peers.len()).min_by_key(|i| self.links.resting_until(now, peers[*i]))
        })?;
        self.turn = chosen;
        Some(peers[chosen])
    }
}
