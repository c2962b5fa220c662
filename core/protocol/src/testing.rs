//! Helpers for the tests of all crates.

use crate::id::{LeaderEpoch, Offset, ProducerEpoch, ProducerId, Sequence};
use crate::time::Timestamp;
use crate::wire::batch::{Batch, BatchHeader, build};

/// Asserts that `check` panics with a message that contains `expected`.
#[track_caller]
pub fn panics(expected: &str, check: impl FnOnce()) {
    let panic = std::panic::catch_unwind(std::panic::AssertUnwindSafe(check)).expect_err(expected);
    let what = panic
        .downcast_ref::<String>()
        .map(String::as_str)
        .or_else(|| panic.downcast_ref::<&str>().copied());
    assert!(what.is_some_and(|what| what.contains(expected)), "{what:?} does not say {expected:?}");
}

/// A batch of one record of a producer, with that sequence.
pub fn numbered(sequence: i32) -> Batch {
    let header = BatchHeader {
        base_offset: Offset::ZERO,
        bytes: 0,
        leader_epoch: LeaderEpoch(0),
        crc: 0,
        attributes: 0,
        last_offset_delta: 0,
        base_timestamp: Timestamp(1000),
        max_timestamp: Timestamp(1000),
        producer_id: ProducerId(7),
        producer_epoch: ProducerEpoch(0),
        base_sequence: Sequence(sequence),
        records: 1,
    };
    build(header, b"one")
}
