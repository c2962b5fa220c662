//! The model of `klamm_spec` under faults, which `check/rules/responses.rs` feeds with commits.

pub(crate) use klamm_spec::reads::{records_of, transaction_end};
pub(crate) use klamm_spec::{Moment, PendingRequest, Reference, Responder};
