//! Requests that wait for something until a deadline (Kafka's purgatory).

use crate::broker::context::{Context, Deadline};
use klamm_protocol::collections::{SortedMap, SortedSet};
use klamm_protocol::guard;
use klamm_protocol::id::ConnId;
use klamm_protocol::request::Token;
use klamm_protocol::time::Instant;
use std::ops::{RangeBounds, RangeInclusive};
use std::time::Duration;

/// Until when a request that is handled now may wait for this broker's own disk, however short its
/// timeout is. Kafka does that I/O before the timeout starts, so clients use a timeout of 0 and
/// expect success.
pub(super) fn local_deadline(cx: &Context) -> Instant {
    cx.now().after(guard!(LocalDiskTimesOut, Duration::from_secs(10)))
}

#[derive(Clone, Debug)]
pub(super) struct Delayed<T> {
    requests: SortedMap<Token, (Instant, T)>,
    deadlines: SortedSet<(Instant, Token)>,
}

impl<T> Default for Delayed<T> {
    fn default() -> Self {
        Self { requests: SortedMap::new(), deadlines: SortedSet::new() }
    }
}

impl<T> Delayed<T> {
    pub(super) fn insert(&mut self, token: Token, deadline: Instant, request: T) {
        assert!(
            self.requests.insert(token, (deadline, request)).is_none(),
            "a request is delayed twice"
        );
        self.deadlines.insert((deadline, token));
    }

    pub(super) fn is_empty(&self) -> bool {
        self.requests.is_empty()
    }

    pub(super) fn get(&self, token: Token) -> Option<&T> {
        self.requests.get(&token).map(|(_, request)| request)
    }

    pub(super) fn get_mut(&mut self, token: Token) -> Option<&mut T> {
        self.requests.get_mut(&token).map(|(_, request)| request)
    }

    pub(super) fn remove(&mut self, token: Token) -> Option<T> {
        let (deadline, request) = self.requests.remove(&token)?;
        self.deadlines.remove(&(deadline, token));
        Some(request)
    }

    /// Removes the requests for which `is_done` returns `true`.
    pub(super) fn remove_if(&mut self, mut is_done: impl FnMut(&mut T) -> bool) -> Vec<(Token, T)> {
        self.extract(.., |request| is_done(request))
    }

    pub(super) fn remove_connection(&mut self, conn: ConnId) -> Vec<(Token, T)> {
        self.extract(tokens_of(conn), |_| true)
    }

    fn extract(
        &mut self,
        tokens: impl RangeBounds<Token>,
        mut is_done: impl FnMut(&mut T) -> bool,
    ) -> Vec<(Token, T)> {
        let removed = self.requests.extract_if(tokens, |_, (_, request)| is_done(request));
        removed
            .map(|(token, (deadline, request))| {
                self.deadlines.remove(&(deadline, token));
                (token, request)
            })
            .collect()
    }

    pub(super) fn deadline(&self, reason: &'static str) -> Deadline {
        self.deadlines.first().map(|(at, _)| (*at, reason))
    }

    pub(super) fn pop_expired(&mut self, cx: &Context) -> Option<(Token, T)> {
        let (_, token) = *self.deadlines.first().filter(|(at, _)| *at <= cx.now())?;
        self.remove(token).map(|request| (token, request))
    }

    /// The connection of each request that it holds.
    pub(crate) fn connections(&self) -> impl Iterator<Item = ConnId> {
        self.requests.keys().map(|token| token.conn)
    }
}

/// All tokens of a connection.
pub(super) fn tokens_of(conn: ConnId) -> RangeInclusive<Token> {
    Token { conn, seq: 0 }..=Token { conn, seq: u64::MAX }
}
