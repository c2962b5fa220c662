//! A client's producer, which is either idempotent or transactional.

use klamm_client::producer::transactional::{self, Event, TransactionalProducer};
use klamm_client::producer::{self, NewRecord, Producer};
use klamm_net::client::driver::Client;
use klamm_sys::clock::Clock;

pub(super) enum Writer {
    Idempotent(Box<Client<Producer>>),
    Transactional(Box<Client<TransactionalProducer>>),
}

impl Writer {
    pub(super) fn idempotent(config: producer::Config, clock: Clock, seed: u64) -> Self {
        let name = config.common.client_id.clone();
        Self::Idempotent(Box::new(Client::new(Producer::new(config, seed), clock, &name)))
    }

    pub(super) fn transactional(config: transactional::Config, clock: Clock, seed: u64) -> Self {
        let name = config.producer.common.client_id.clone();
        Self::Transactional(Box::new(Client::new(
            TransactionalProducer::new(config, seed),
            clock,
            &name,
        )))
    }

    pub(super) fn send(&mut self, record: NewRecord) {
        match self {
            Self::Idempotent(client) => client.tell(producer::Command::Send(record)),
            Self::Transactional(client) => client.tell(transactional::Command::Send(record)),
        }
    }

    /// Commits or aborts the open transaction.
    pub(super) fn end(&mut self, command: transactional::Command) {
        let Self::Transactional(client) = self else {
            panic!("an idempotent producer has no transactions")
        };
        client.tell(command);
    }

    /// Cancel-safe.
    pub(super) async fn event(&mut self) -> Event {
        match self {
            Self::Idempotent(client) => Event::Records(client.event().await),
            Self::Transactional(client) => client.event().await,
        }
    }

    /// Keeps the producer running. Never ends; cancel-safe.
    pub(super) async fn drive(&mut self) -> std::convert::Infallible {
        match self {
            Self::Idempotent(client) => super::drive(client).await,
            Self::Transactional(client) => super::drive(client).await,
        }
    }
}
