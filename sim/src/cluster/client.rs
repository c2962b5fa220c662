//! The interface that a simulated client implements.

pub use crate::compat::actor::{Actor, FromClient, ToClient};
pub use crate::world::actor::ClientId;
