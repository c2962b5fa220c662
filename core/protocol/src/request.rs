//! Identifiers of in-flight requests.

use crate::id::ConnId;

/// Identifies one request of one connection, from when it is handled until its response.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Token {
    /// The connection that it arrived on.
    pub conn: ConnId,
    /// Its number within that connection, from 0.
    pub seq: u64,
}
