//! Clients that run the logic of the `klamm` commands.

use super::SharedState;
use crate::plan::Plan;
use crate::world::actor::{BoxedActor, ClientId};

pub(super) fn clients(_: &Plan, _: &SharedState) -> Vec<(ClientId, BoxedActor)> {
    Vec::new()
}
