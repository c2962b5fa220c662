//! The clock of the commands, and times in their output. `position` parses those in their
//! arguments.

use klamm_protocol::time::Timestamp;
use klamm_sys::clock::Clock;

pub(super) fn now() -> Timestamp {
    Clock::new().now().wall
}

/// The time in UTC, or `-` if there is none.
pub(super) fn format(time: Timestamp) -> String {
    jiff::Timestamp::from_millisecond(time.0)
        .ok()
        .filter(|_| time.0 >= 0)
        .map_or_else(|| "-".to_owned(), |time| format!("{time:.3}"))
}
