//! Resends a client's transactional requests later on a separate connection, like a network that
//! delivers an abandoned request.
//!
//! In the original protocol a late `EndTxn` or `TxnOffsetCommit` is valid in the next transaction
//! (KAFKA-17754), so those are duplicated only in version 2.

use crate::random::Random as _;
use crate::world::actor::{Actor, FromClient, ToClient};
use klamm_protocol::address::Address;
use klamm_protocol::id::{CallId, ConnId};
use klamm_protocol::rng::Rng;
use klamm_protocol::time::{Instant, Now};
use klamm_protocol::{ApiKey, Request};
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// The ids of its own connections and calls begin here.
const OWN: u64 = 1 << 63;

struct Copy {
    to: Address,
    version: i16,
    request: Box<Request>,
}

pub(super) struct Duplicator<A> {
    client: A,
    percent: u32,
    rng: Rng,
    now: Instant,
    next: u64,
    addresses: BTreeMap<ConnId, Address>,
    delayed: BTreeMap<(Instant, u64), Copy>,
    connecting: BTreeMap<ConnId, Copy>,
    out: VecDeque<FromClient>,
}

impl<A> Duplicator<A> {
    pub(super) fn new(client: A, percent: u32, rng: Rng) -> Self {
        let (addresses, delayed, connecting) = Default::default();
        Self {
            client,
            percent,
            rng,
            now: Instant::default(),
            next: OWN,
            addresses,
            delayed,
            connecting,
            out: VecDeque::new(),
        }
    }
}

fn is_copied(version: i16, request: &Request) -> bool {
    matches!(
        (request.api(), version),
        (ApiKey::Produce | ApiKey::AddPartitionsToTxn | ApiKey::AddOffsetsToTxn, _)
            | (ApiKey::EndTxn | ApiKey::TxnOffsetCommit, 5..)
    )
}

impl<A: Actor> Actor for Duplicator<A> {
    fn handle(&mut self, now: Now, input: ToClient) {
        self.now = now.at;
        while let Some(entry) = self.delayed.first_entry().filter(|entry| entry.key().0 <= now.at) {
            let ((_, number), copy) = entry.remove_entry();
            self.out.push_back(FromClient::Connect { conn: ConnId(number), to: copy.to.clone() });
            self.connecting.insert(ConnId(number), copy);
        }
        match input {
            ToClient::Connected { conn } if conn.0 >= OWN => {
                let Some(Copy { version, request, .. }) = self.connecting.remove(&conn) else {
                    return;
                };
                self.out.push_back(FromClient::Send {
                    conn,
                    call: CallId(conn.0),
                    version,
                    request,
                    answered: true,
                });
            }
            ToClient::Closed { conn } if conn.0 >= OWN => drop(self.connecting.remove(&conn)),
            ToClient::Answer { call, .. } if call.0 >= OWN => {
                self.out.push_back(FromClient::Close { conn: ConnId(call.0) })
            }
            ToClient::Tick
            | ToClient::Connected { .. }
            | ToClient::Closed { .. }
            | ToClient::Answer { .. } => self.client.handle(now, input),
        }
    }

    fn poll(&mut self) -> Option<FromClient> {
        let Some(effect) = self.client.poll() else { return self.out.pop_front() };
        match &effect {
            FromClient::Connect { conn, to } => drop(self.addresses.insert(*conn, to.clone())),
            FromClient::Send { conn, version, request, .. }
                if is_copied(*version, request) && self.rng.random_ratio(self.percent, 100) =>
            {
                let most_ms = if self.rng.random() { 200 } else { 3_000 };
                let at = self.now.after(Duration::from_millis(self.rng.random_range(1..most_ms)));
                self.next += 1;
                self.delayed.insert(
                    (at, self.next),
                    Copy {
                        to: self.addresses[conn].clone(),
                        version: *version,
                        request: request.clone(),
                    },
                );
            }
            FromClient::Send { .. } | FromClient::Close { .. } => {}
        }
        Some(effect)
    }

    fn deadline(&self) -> Option<Instant> {
        self.client
            .deadline()
            .into_iter()
            .chain(self.delayed.keys().next().map(|(at, _)| *at))
            .min()
    }
}
