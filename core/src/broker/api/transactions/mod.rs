//! The transaction APIs.
//!
//! ```text
//!   producer ──InitProducerId, AddPartitionsToTxn, EndTxn──► coordinator (`coordinator`)
//!      │                                                        ▲     │ WriteTxnMarkers (`markers`)
//!      └──Produce, TxnOffsetCommit──► partition leader ─────────┘     ▼
//!                                     AddPartitionsToTxn (`verify`)   partition leaders
//! ```

pub(crate) mod coordinator;
pub(crate) mod inspect;
pub(crate) mod markers;
pub(crate) mod offsets;
pub(crate) mod verify;
