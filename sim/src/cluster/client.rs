//! The interface that a simulated client implements.

pub use crate::actor::{Actor, ClientId, FromClient, ToClient};
