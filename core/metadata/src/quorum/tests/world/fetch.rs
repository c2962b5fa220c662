//! A model of the broker's metadata replication.

use super::log::{Entry, Value, offset, position};
use super::{Event, Message, World, ms};
use crate::quorum::Replica;
use klamm_protocol::address::Address;
use klamm_protocol::id::{BrokerId, LeaderEpoch, Offset};

/// The maximum number of records in one response.
const RECORDS_MAX: usize = 8;

#[derive(Clone, Debug)]
pub(super) struct Fetch {
    number: u64,
    replica: Replica,
    epoch: LeaderEpoch,
    from: Offset,
    last_epoch: LeaderEpoch,
}

#[derive(Clone, Debug)]
pub(super) struct Fetched {
    number: u64,
    epoch: LeaderEpoch,
    leader: Option<(BrokerId, Address)>,
    outcome: Outcome,
}

#[derive(Clone, Debug)]
enum Outcome {
    Refused,
    Diverging { epoch: LeaderEpoch, end: Offset },
    Records { entries: Vec<Entry>, high: Option<Offset> },
}

/// A fetch in flight.
#[derive(Clone, Debug)]
pub(super) struct Waiting {
    number: u64,
    to: usize,
}

/// A fetch that waits for records.
#[derive(Clone, Debug)]
pub(super) struct Parked {
    from: usize,
    fetch: Fetch,
    high: Option<Offset>,
}

impl World {
    /// Fetches if no fetch is in flight and the whole log is durable, because the fetch offset
    /// reports what is durable.
    pub(super) fn fetch(&mut self, i: usize) {
        let now = self.now;
        let node = &mut self.nodes[i];
        if node.waiting.is_some() || node.disk.durable < node.disk.log.len() {
            return;
        }
        let Some(quorum) = &mut node.quorum else { return };
        let Some(target) = quorum.fetch_target(now) else { return };
        let epoch = quorum.epoch();
        let last_epoch = node.disk.last_epoch();
        let from = offset(node.disk.log.len());
        self.seq += 1;
        let fetch = Fetch { number: self.seq, replica: node.replica, epoch, from, last_epoch };
        let to = self.index_of(&target.address);
        let node = &mut self.nodes[i];
        node.waiting = Some(Waiting { number: fetch.number, to });
        self.after(ms(150), i, Event::FetchTimeout(fetch.number));
        self.record_sent_epoch(i, Some(epoch));
        self.send(i, to, Message::Fetch(fetch));
    }

    pub(super) fn on_fetch_timeout(&mut self, i: usize, number: u64) {
        let Some(waiting) = self.nodes[i].waiting.take_if(|waiting| waiting.number == number)
        else {
            return;
        };
        // A dead process refuses connections. A real broker would notice that sooner.
        let gone = self.nodes[waiting.to].quorum.is_none();
        let id = self.id(waiting.to);
        self.with(i, |quorum, now, _| {
            quorum.on_fetch_failure(now.at);
            if gone {
                quorum.on_peer_exit(now.at, id);
            }
        });
    }

    pub(super) fn serve_fetch(&mut self, i: usize, from: usize, fetch: Fetch) {
        self.with(i, |quorum, now, _| {
            if fetch.epoch > quorum.epoch() {
                quorum.on_leader_and_epoch(now.at, fetch.epoch, None, None);
            }
        });
        if !self.quorum(i).is_leader() || fetch.epoch != self.quorum(i).epoch() {
            return self.respond_to_fetch(i, from, fetch.number, Outcome::Refused);
        }
        let disk = &self.nodes[i].disk;
        let (epoch, end) = disk.end_of(fetch.last_epoch);
        if epoch != fetch.last_epoch || offset(end) < fetch.from {
            return self.respond_to_fetch(
                i,
                from,
                fetch.number,
                Outcome::Diverging { epoch, end: offset(end) },
            );
        }
        let replica = fetch.replica;
        let at = fetch.from;
        self.with(i, |quorum, now, _| quorum.on_replica_fetch(now, replica, at));
        // The high watermark and other state may have changed, so read them again.
        let high = self.quorum(i).high_watermark();
        let number = fetch.number;
        self.nodes[i].parked.push(Parked { from, fetch, high });
        self.after(ms(60), i, Event::Unpark(number));
        self.unpark(i, None);
    }

    /// Responds to the parked fetches that have new data or have timed out.
    pub(super) fn unpark(&mut self, i: usize, late: Option<u64>) {
        let Some(quorum) = &self.nodes[i].quorum else { return };
        let leads = quorum.is_leader();
        let epoch = quorum.epoch();
        let high = quorum.high_watermark();
        let parked = std::mem::take(&mut self.nodes[i].parked);
        for Parked { from, fetch, high: parked_high } in parked {
            let disk = &self.nodes[i].disk;
            if !leads || epoch != fetch.epoch {
                self.respond_to_fetch(i, from, fetch.number, Outcome::Refused);
            } else if disk.log.len() > position(fetch.from)
                || high != parked_high
                || late == Some(fetch.number)
            {
                let entries =
                    disk.log[position(fetch.from)..].iter().take(RECORDS_MAX).cloned().collect();
                self.respond_to_fetch(i, from, fetch.number, Outcome::Records { entries, high });
            } else {
                self.nodes[i].parked.push(Parked { from, fetch, high: parked_high });
            }
        }
    }

    fn respond_to_fetch(&mut self, i: usize, to: usize, number: u64, outcome: Outcome) {
        let epoch = self.quorum(i).epoch();
        let leader = self.quorum(i).leader();
        self.send(i, to, Message::Fetched(Fetched { number, epoch, leader, outcome }));
    }

    pub(super) fn on_fetch_response(&mut self, i: usize, from: usize, fetched: Fetched) {
        let Fetched { number, epoch, leader, outcome } = fetched;
        if !matches!(&self.nodes[i].waiting, Some(waiting) if waiting.number == number) {
            return;
        }
        let id = self.id(from);
        let refused = matches!(outcome, Outcome::Refused);
        let follows = self.with(i, |quorum, now, _| {
            // This comes before `on_leader_and_epoch`, because a leader named in the response is
            // contacted immediately.
            if refused {
                quorum.on_fetch_failure(now.at);
            }
            quorum.on_leader_and_epoch(
                now.at,
                epoch,
                leader.as_ref().map(|(id, _)| *id),
                leader.map(|(_, address)| address),
            );
            let follows = !quorum.is_leader()
                && quorum.epoch() == epoch
                && quorum.leader().is_some_and(|(leader, _)| leader == id);
            if follows && !refused {
                quorum.on_fetch_success(now.at, epoch);
            }
            follows
        });
        match outcome {
            _ if follows != Some(true) => {}
            Outcome::Refused => {}
            Outcome::Diverging { epoch, end } => self.truncate_to(i, epoch, end),
            Outcome::Records { entries, high } => self.on_fetched_records(i, entries, high),
        }
        // This comes last, because the next fetch depends on this response.
        self.nodes[i].waiting = None;
        self.drain(i);
    }

    fn truncate_to(&mut self, i: usize, epoch: LeaderEpoch, end: Offset) {
        let node = &mut self.nodes[i];
        let (_, mine) = node.disk.end_of(epoch);
        let to = mine.min(position(end));
        assert!(
            offset(to) >= node.high,
            "{i} must truncate to {to}, but {} is committed",
            node.high
        );
        node.disk.truncate(to);
        self.stats.truncations += 1;
        self.note(|| format!("{i} truncates to {to}"));
        self.with(i, |quorum, now, disk| {
            quorum.on_log_changed(now.at, disk.tail());
            quorum.on_truncation(now.at, disk.tail().end);
        });
    }

    fn on_fetched_records(&mut self, i: usize, entries: Vec<Entry>, high: Option<Offset>) {
        if !entries.is_empty() {
            let text = entries.iter().any(|entry| matches!(entry.value, Value::Voters(_)));
            self.note(|| {
                format!("{i} appends {} records, voters among them: {text}", entries.len())
            });
            self.append(i, entries);
        }
        let node = &mut self.nodes[i];
        let reached = high.unwrap_or_default().min(offset(node.disk.log.len()));
        node.high = node.high.max(reached);
        self.with(i, |quorum, now, _| quorum.on_leader_high_watermark(now.at, reached));
    }
}
