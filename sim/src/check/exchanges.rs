//! Pairs each response of a node with its request.

use klamm_protocol::Request;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::{ConnId, CorrelationId};
use std::collections::VecDeque;

/// A node, a connection to it, and a request on that.
pub(super) type Call = (u32, ConnId, CorrelationId);

/// A request that a node has received. Times are in ns.
#[derive(Debug)]
pub(super) struct Exchange {
    pub(super) node: u32,
    correlation: CorrelationId,
    pub(super) request: Request,
    pub(super) arrived: u64,
    /// When the requests before it on its connection had been answered.
    pub(super) first_since: u64,
}

/// The requests that wait for a response, except for the fetches of replicas.
#[derive(Debug, Default)]
pub(super) struct Exchanges(SortedMap<(u32, ConnId), VecDeque<Exchange>>);

impl Exchanges {
    pub(super) fn on_request(&mut self, now: u64, call: Call, request: &Request) {
        if !is_replica_fetch(request) && !matches!(request, Request::Produce(it) if it.acks == 0) {
            let (node, conn, correlation) = call;
            let request = request.clone();
            let exchange = Exchange { node, correlation, request, arrived: now, first_since: now };
            self.0.entry((node, conn)).or_default().push_back(exchange);
        }
    }

    pub(super) fn on_response(&mut self, now: u64, call: Call) -> Option<Exchange> {
        let (node, conn, correlation) = call;
        let queue = self.0.get_mut(&(node, conn))?;
        let exchange = queue.pop_front_if(|exchange| exchange.correlation == correlation);
        match queue.front_mut() {
            Some(next) => next.first_since = now,
            None => self.on_closed(node, conn),
        }
        exchange
    }

    pub(super) fn on_closed(&mut self, node: u32, conn: ConnId) {
        self.0.remove(&(node, conn));
    }

    pub(super) fn on_exit(&mut self, node: u32) {
        self.0.retain(|(of, _), _| *of != node);
    }

    /// The oldest request of each connection.
    pub(super) fn oldest(&self) -> impl Iterator<Item = &Exchange> {
        self.0.values().filter_map(VecDeque::front)
    }
}

pub(super) fn is_replica_fetch(request: &Request) -> bool {
    let Request::Fetch(fetch) = request else { return false };
    fetch.replica_id.0 >= 0 || fetch.replica_state.replica_id.0 >= 0
}
