//! The released parts of the group workload.

use crate::workload::group::ledger::Ledger;
use crate::workload::group::quirks::{LateJoin, OldClaims};
use crate::workload::group::tap::Tap;
use klamm_core::id::{CallId, ConnId};
use klamm_core::rng::Rng;
use klamm_core::time::Instant;
use klamm_core::wire::{Request, Response};

impl Tap {
    /// Records a member's request.
    #[inline]
    pub fn sent(&mut self, now: u64, call: CallId, node: &str, request: &Request, ledger: &mut Ledger) {
        self.on_request(now, call, node, &request.clone().widen(), ledger);
    }

    /// Records a response. An error is a violated rule.
    #[inline]
    pub fn heard(&mut self, now: u64, call: CallId, response: &Response, ledger: &mut Ledger) -> Result<(), String> {
        self.on_response(now, call, &response.clone().widen(), ledger)
    }
}

impl OldClaims {
    /// Adds the member's former partitions to a request with which it rejoins.
    #[inline]
    pub fn claim(&mut self, request: &mut Request) {
        let mut current = request.clone().widen();
        self.rewrite(&mut current);
        *request = Request::narrow(current).expect("its API is unchanged");
    }
}

/// A copy of a member's first heartbeat that arrives late (KIP-848).
#[allow(missing_docs)]
#[derive(Clone, Debug)]
pub struct Twin {
    pub at: Instant,
    pub conn: ConnId,
    pub call: CallId,
    pub version: i16,
    pub request: Request,
}

impl Twin {
    /// One in three joins has one.
    #[inline]
    pub fn of(now: Instant, conn: ConnId, call: CallId, version: i16, request: &Request, rng: &mut Rng) -> Option<Self> {
        let LateJoin { at, call, .. } = LateJoin::of(now, conn, call, version, &request.clone().widen(), rng)?;
        Some(Self { at, conn, call, version, request: request.clone() })
    }

    /// If `response` has an assignment, the copy arrives now in half of the cases.
    #[inline]
    pub fn overhear(&mut self, now: Instant, response: &Response, rng: &mut Rng) {
        let Self { at, conn, call, version, request } = self.clone();
        let mut join = LateJoin { at, conn, call, version, request: request.widen() };
        join.overhear(now, &response.clone().widen(), rng);
        self.at = join.at;
    }
}
