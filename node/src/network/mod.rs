//! Kafka frames on sockets, and the connections to other nodes.

pub(crate) mod buffer_pool;
pub(crate) mod framing;
pub(crate) mod in_flight;
pub(crate) mod peer;
