//! The form of a rule, and helpers for the fields in which a broker has a choice.

use super::Model;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::BrokerId;
use klamm_protocol::time::{Now, Timestamp};
use klamm_protocol::{ApiKey, Request, Response};

/// Connects a request type with its response type. The table in `apis` implements it.
pub(crate) trait Api: Clone + Into<Request> {
    const KEY: ApiKey;
    type Response: Default + Into<Response>;

    fn downcast(response: Response) -> Self::Response;
}

/// The specification of one API. A request's fields that its version lacks have their defaults, as
/// they do for the broker.
pub(crate) trait Rule: Api {
    /// Applies the request to the model, and returns the allowed response that is closest to
    /// `actual`.
    ///
    /// The caller compares the two in every field of this version, and handles `throttle_time_ms`.
    /// A rule reads `actual` only where the broker has a choice, and must not panic for any value
    /// of it. Changes to the model are discarded unless the response is accepted.
    fn expect(&self, model: &mut Model, call: &Call, actual: &Self::Response) -> Expected<Self>;

    /// Applies what the request does on arrival, for an API whose response can wait for other
    /// requests.
    fn begin(&self, _model: &mut Model, _call: &Call) {}

    /// Splits a request whose response was lost into the parts that take effect independently.
    fn parts(&self) -> Vec<Self> {
        vec![self.clone()]
    }

    /// Applies a request whose response was lost. The checker also keeps the state in which it had
    /// no effect.
    fn assume(&self, model: &mut Model, call: &Call) {
        drop(self.expect(model, call, &Self::Response::default()));
    }
}

/// The circumstances of one request.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Call {
    /// Unique within the sequence.
    pub id: u64,
    pub broker: BrokerId,
    pub version: i16,
    pub sent: Now,
    /// Equal to `sent` in [`Rule::begin`].
    pub received: Now,
    /// Whether the driver has reported a fault since the sequence began, so that leaders and
    /// coordinators may have moved.
    pub after_fault: bool,
    /// Whether there has been a fault or a restart, so that logs and coordinators may have been
    /// loaded from disk.
    pub after_reload: bool,
}

/// The allowed response to a request.
pub(crate) type Expected<R> = Verdict<<R as Api>::Response>;
pub(crate) type Verdict<T = ()> = Result<T, Rejection>;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Rejection {
    /// The response is not allowed.
    Wrong(String),
    /// The request had no effect, for the named cause. It is sent again, and the cause must end
    /// within a bound.
    Transient(&'static str),
}

impl From<String> for Rejection {
    fn from(why: String) -> Self {
        Self::Wrong(why)
    }
}

/// Rejects the response unless the condition holds.
macro_rules! require {
    ($condition:expr, $($message:tt)+) => {
        if !$condition {
            return Err(format!($($message)+).into());
        }
    };
}
pub(crate) use require;

/// `actual` if it is allowed, and otherwise the first allowed value.
pub(crate) fn one_of<T: PartialEq + Clone>(actual: &T, allowed: &[T]) -> T {
    if allowed.contains(actual) { actual.clone() } else { allowed[0].clone() }
}

/// An error may have any message. A success has a null or empty one.
pub(crate) fn message(error: ErrorCode, actual: &Option<String>) -> Option<String> {
    actual.clone().filter(|text| !error.is_none() || text.is_empty())
}

/// Puts a list whose order is unspecified into the order of `actual`.
pub(crate) fn order_like<T, K: PartialEq>(expected: &mut [T], actual: &[T], key: impl Fn(&T) -> K) {
    let mut placed = 0;
    for wanted in actual.iter().map(&key) {
        if let Some(found) = expected[placed..].iter().position(|it| key(it) == wanted) {
            expected[placed..=placed + found].rotate_right(1);
            placed += 1;
        }
    }
}

/// The matching entry of a response. If it is missing, the result is a default entry, and the
/// comparison fails later.
pub(crate) fn entry<T: Clone + Default>(actual: &[T], matches: impl Fn(&T) -> bool) -> T {
    actual.iter().find(|it| matches(it)).cloned().unwrap_or_default()
}

/// The error code of a result.
pub(crate) fn code<T>(result: &Result<T, ErrorCode>) -> ErrorCode {
    result.as_ref().err().copied().unwrap_or_default()
}

/// Fails a request with this error unless the condition holds.
pub(crate) fn check(condition: bool, error: ErrorCode) -> Result<(), ErrorCode> {
    if condition { Ok(()) } else { Err(error) }
}

/// How far a broker's clock may be from the client's.
pub(crate) const CLOCK_SKEW_MS: i64 = 10 * 60_000;

/// The time closest to `actual` that a broker's clock may have shown when the client's showed
/// `about`.
pub(crate) fn broker_time(about: Timestamp, actual: Timestamp) -> Timestamp {
    Timestamp(actual.0.clamp(about.0 - CLOCK_SKEW_MS, about.0 + CLOCK_SKEW_MS))
}
