//! The released methods of a simulated node, the mesh and the oracle.

use crate::check::Oracle;
use crate::cluster::mesh::{Mesh, TriggeredCrash};
use crate::cluster::node::Node;
use klamm_core::broker::View;
use klamm_core::broker::io::{Effect, Input};
use klamm_core::id::Ticket;
use klamm_core::store::StoreOp;
use klamm_core::time::Now;
use klamm_core::wire::Response;

impl Node {
    /// Passes an input to the broker, if it is up.
    #[inline]
    pub fn handle(&mut self, now: Now, input: Input) {
        if let Some(broker) = self.broker_mut() {
            broker.handle(now, input);
        }
    }

    /// Starts an operation of the store.
    #[inline]
    pub fn store(&mut self, ticket: Ticket, op: StoreOp) {
        self.start_operation(ticket, op.widen());
    }

    /// The broker's next effect.
    #[inline]
    pub fn effect(&mut self) -> Option<Effect> {
        std::iter::from_fn(|| self.poll_effect()).find_map(Effect::from_current)
    }
}

impl Mesh {
    /// The released name of [`Mesh::arm_crash`].
    #[inline]
    pub fn ambush(&mut self, id: u32, crash: TriggeredCrash) {
        self.arm_crash(id, crash);
    }
}

impl Oracle {
    /// Checks an effect of a node.
    #[inline]
    pub fn effect(&mut self, node: u32, life: u64, view: View<'_>, effect: &Effect) {
        effect.clone().into_current().iter().for_each(|effect| self.on_effect(node, life, view, effect));
    }

    /// Whether a response reveals progress that the oracle has not seen yet.
    #[inline]
    #[must_use]
    pub fn is_news(&self, answer: &Response) -> bool {
        self.tells_news(&answer.clone().widen())
    }
}
