//! The replication of the metadata log: a node's own fetches, and its responses to those of others.

use super::Process;
use super::disk::{Entry, offset, position};
use super::node::{Node, Output};
use klamm_metadata::quorum::Replica;
use klamm_protocol::address::Address;
use klamm_protocol::id::{BrokerId, LeaderEpoch, Offset};
use klamm_protocol::time::Now;

/// A fetch request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Fetch {
    /// The caller may number a fetch before it sends it. The response has the same number.
    pub number: u64,
    /// The caller may set this once the fetch is abandoned. It then gets no response.
    pub is_abandoned: bool,
    /// Its sender.
    pub replica: Replica,
    /// The sender's epoch.
    pub epoch: LeaderEpoch,
    /// The end of the sender's log, all of which is durable.
    pub offset: Offset,
    /// The epoch of the record before the fetch offset.
    pub last_epoch: LeaderEpoch,
    /// The sender's high watermark.
    high: Offset,
}

/// A fetch response.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Fetched {
    /// The number of the fetch.
    pub number: u64,
    /// The responder's epoch.
    pub epoch: LeaderEpoch,
    /// The leader that the responder knows.
    leader: Option<(BrokerId, Address)>,
    /// What the fetch has found.
    pub outcome: Outcome,
}

/// What a fetch has found.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Outcome {
    /// The responder does not lead the epoch of the fetch.
    Rejected,
    /// The logs diverge. This is the leader's last epoch that they may share, and its end.
    Diverging(LeaderEpoch, Offset),
    /// The next records, and the leader's high watermark.
    Records(Vec<Entry>, Option<Offset>),
}

/// The state of a node's own fetch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Waiting {
    /// Waiting for that node's response.
    Sent(BrokerId),
    /// The response is being handled.
    Answered,
}

impl<P: Process> Node<P> {
    /// Sends the next fetch once the whole log is durable, because the fetch offset reports that.
    pub(super) fn fetch(&mut self) {
        let tail = self.disk.tail();
        if self.waiting.is_some() || tail.durable < tail.end || self.quorum.is_leader() {
            return;
        }
        if self.quorum.leader().is_none() && !self.setup.discovers_leader {
            return;
        }
        // The id of a bootstrap server is unknown, except by its port.
        let port = self.step((), |quorum, now, _| Some(quorum.fetch_target(now)?.address.port));
        let Some(port) = port else { return };
        let to = BrokerId(port.into());
        self.waiting = Some(Waiting::Sent(to));
        let fetch = Fetch {
            number: 0,
            is_abandoned: false,
            replica: self.replica(),
            epoch: self.quorum.epoch(),
            offset: tail.end,
            last_epoch: tail.epoch,
            high: self.high,
        };
        self.outputs.push(Output::Fetch(to, fetch));
    }

    pub(super) fn abandon_fetch(&mut self) {
        if let Some(Waiting::Sent(to)) = self.waiting.take() {
            self.outputs.push(Output::FetchAbandoned(to));
        }
    }

    /// Its fetch is lost or has timed out.
    pub fn on_fetch_failure(&mut self) {
        self.waiting = None;
        self.input((), |quorum, now, _| quorum.on_fetch_failure(now));
    }

    /// Handles the response to its fetch.
    pub fn on_fetched(&mut self, from: BrokerId, fetched: &Fetched) {
        // The next fetch depends on the content of this response.
        self.waiting = Some(Waiting::Answered);
        let is_rejected = fetched.outcome == Outcome::Rejected;
        let follows = self.input(
            (from, is_rejected, fetched.epoch, &fetched.leader),
            |quorum, now, &((from, is_rejected, epoch, leader), _)| {
                // This comes first, because a leader named in the response is contacted at once.
                if is_rejected {
                    quorum.on_fetch_failure(now);
                }
                let sent_epoch = quorum.epoch();
                let (id, address) = leader.clone().unzip();
                quorum.on_leader_and_epoch(now, epoch, id, address);
                let follows = sent_epoch == epoch
                    && !quorum.is_leader()
                    && quorum.leader().is_some_and(|(leader, _)| leader == from);
                if follows && !is_rejected {
                    quorum.on_fetch_success(now, epoch);
                }
                follows
            },
        );
        // A node that now follows another leader has abandoned the fetch.
        if follows && self.waiting == Some(Waiting::Answered) {
            match &fetched.outcome {
                Outcome::Rejected => {}
                Outcome::Diverging(epoch, end) => self.truncate(*epoch, *end),
                Outcome::Records(entries, high) => self.append_fetched(entries, *high),
            }
        }
        self.waiting.take_if(|waiting| *waiting == Waiting::Answered);
        self.drain();
    }

    fn truncate(&mut self, epoch: LeaderEpoch, end: Offset) {
        let to = self.disk.end_of(epoch).1.min(end);
        assert!(
            to >= self.high,
            "node {} must truncate its log to {to}, below its high watermark {}",
            self.replica().0,
            self.high
        );
        self.disk.log.truncate(position(to));
        self.disk.durable = self.disk.durable.min(position(to));
        self.outputs.push(Output::Truncated(position(to)));
        self.input((), |quorum, now, &((), tail)| {
            quorum.on_log_changed(now, tail);
            quorum.on_truncation(now, tail.end);
        });
    }

    fn append_fetched(&mut self, entries: &[Entry], high: Option<Offset>) {
        if !entries.is_empty() {
            self.append(entries);
        }
        let reached = high.unwrap_or_default().min(offset(self.disk.log.len()));
        self.high = self.high.max(reached);
        self.input(reached, |quorum, now, &(reached, _)| {
            quorum.on_leader_high_watermark(now, reached)
        });
    }

    /// Handles the fetch of another node. It is parked until there is something to return.
    pub fn serve_fetch(&mut self, fetch: Fetch) {
        self.input(fetch.epoch, |quorum, now, &(epoch, _)| {
            if epoch > quorum.epoch() {
                quorum.on_leader_and_epoch(now, epoch, None, None);
            }
        });
        if !self.leads(fetch.epoch) {
            return self.respond(fetch, Outcome::Rejected);
        }
        let (epoch, end) = self.disk.end_of(fetch.last_epoch);
        if epoch != fetch.last_epoch || end < fetch.offset {
            self.input(fetch.replica, |quorum, now, &(replica, _)| {
                quorum.on_replica_contact(now, replica)
            });
            return self.respond(fetch, Outcome::Diverging(epoch, end));
        }
        self.input((fetch.replica, fetch.offset), |quorum, at, &((replica, offset), _)| {
            quorum.on_replica_fetch(Now { at, ..Now::default() }, replica, offset)
        });
        if !fetch.is_abandoned {
            self.parked.push(fetch);
            self.answer_fetches(None);
        }
    }

    /// Answers the parked fetches for which there is something to return, and the one with the
    /// number `expired`.
    pub fn answer_fetches(&mut self, expired: Option<u64>) {
        let high = self.quorum.high_watermark();
        for fetch in std::mem::take(&mut self.parked) {
            if !self.leads(fetch.epoch) {
                self.respond(fetch, Outcome::Rejected);
                continue;
            }
            let new = &self.disk.log[position(fetch.offset)..];
            if new.is_empty() && high <= Some(fetch.high) && expired != Some(fetch.number) {
                self.parked.push(fetch);
                continue;
            }
            let entries = new.iter().take(self.setup.fetch_records_max).cloned().collect();
            self.respond(fetch, Outcome::Records(entries, high));
        }
    }

    /// Forgets the parked fetch of a node that has closed its connection.
    pub fn forget_fetch(&mut self, from: BrokerId) {
        self.parked.retain(|fetch| fetch.replica.0 != from);
    }

    fn leads(&self, epoch: LeaderEpoch) -> bool {
        self.quorum.is_leader() && self.quorum.epoch() == epoch
    }

    fn respond(&mut self, fetch: Fetch, outcome: Outcome) {
        if fetch.is_abandoned {
            return;
        }
        let fetched = Fetched {
            number: fetch.number,
            epoch: self.quorum.epoch(),
            leader: self.quorum.leader(),
            outcome,
        };
        self.outputs.push(Output::Fetched(fetch.replica.0, fetched));
    }
}
