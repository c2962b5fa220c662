//! A broker that restarts on an idle cluster proves its clean shutdown with its previous epoch, and
//! so stays electable (KIP-966).

use crate::check::exchanges::Exchange;
use crate::check::rule::{Node, Rule};
use crate::check::run::Planned;
use klamm_metadata::invariant::Verdict;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::BrokerId;
use klamm_protocol::{Request, Response};

#[derive(Debug, Default)]
pub(crate) struct CleanRestart {
    /// The broker epochs when the cluster became idle.
    epochs: SortedMap<BrokerId, i64>,
}

impl Rule for CleanRestart {
    fn on_tick(&mut self, facts: Planned<'_>) -> Verdict {
        if !facts.health.is_idle() {
            self.epochs.clear();
        } else if self.epochs.is_empty() {
            self.epochs =
                facts.image.brokers().iter().map(|(id, broker)| (*id, broker.epoch)).collect();
        }
        Ok(())
    }

    fn on_response(&mut self, _: Node<'_>, exchange: &Exchange, _: &Response) -> Verdict {
        let Request::BrokerRegistration(request) = &exchange.request else { return Ok(()) };
        match self
            .epochs
            .get(&request.broker_id)
            .filter(|epoch| **epoch != request.previous_broker_epoch)
        {
            Some(epoch) => Err(format!(
                "broker {} stopped in epoch {epoch}, but claims {}",
                request.broker_id, request.previous_broker_epoch
            )),
            None => Ok(()),
        }
    }
}
