//! The interface that a simulated client implements.

pub use crate::actor::ClientId;
pub use crate::compat::actor::{Actor, FromClient, ToClient};
