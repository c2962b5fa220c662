//! Appends records and commits the positions of their dead letters, in one transaction.

use super::sources::Sources;
use crate::cli::ask::refusal;
use crate::cli::offsets::Offsets;
use crate::cli::produce::seed;
use anyhow::Result;
use klamm_client::GroupOffsets;
use klamm_client::io::Common;
use klamm_client::producer::transactional::{
    self, Command, Event, TransactionError, TransactionalProducer,
};
use klamm_client::producer::{self, NewRecord};
use klamm_net::client::admin::Admin;
use klamm_net::client::driver::Client;
use klamm_protocol::wire::batch::Compression;
use klamm_protocol::wire::structure::PLAIN_BYTES_MAX;
use klamm_sys::clock::Clock;

/// A transactional producer with one codec.
pub(super) struct Writer {
    producer: Client<TransactionalProducer>,
    pub(super) codec: Compression,
}

impl Writer {
    /// Fences the earlier ones.
    pub(super) async fn start(
        admin: &Admin,
        id: &str,
        sources: &Sources,
        codec: Compression,
    ) -> Result<Self> {
        let default = producer::Config::new(Common::new(admin.bootstrap().to_vec()));
        let config = producer::Config {
            compression: codec,
            batch_size: default.batch_size.min(sources.batch_bytes_max()),
            max_request_size: PLAIN_BYTES_MAX,
            buffer_memory: 2 * PLAIN_BYTES_MAX,
            ..default
        };
        let machine = TransactionalProducer::new(transactional::Config::new(config, id), seed());
        let connector = admin.connector().clone();
        let mut producer =
            Client::with_connector(machine, Clock::new(), "klamm-redrive", connector);
        if let Event::Failed(code) = producer.event().await {
            return Err(refusal(&format!("cannot begin a transaction as `{id}`"), code, None));
        }
        Ok(Self { producer, codec })
    }

    pub(super) async fn commit(
        &mut self,
        group: &str,
        records: Vec<NewRecord>,
        offsets: Offsets,
    ) -> Result<(), TransactionError> {
        for record in records {
            self.producer.tell(Command::Send(record));
        }
        // A rejected record is not part of the transaction, which would commit without it.
        while let Some(event) = self.producer.take_event() {
            if let Event::Records(producer::Event::Rejected { why, .. }) = event {
                return Err(TransactionError::Aborted(why));
            }
        }
        self.producer.tell(Command::Commit(Some(GroupOffsets {
            group: group.to_owned(),
            member: String::new(),
            instance: None,
            generation: -1,
            offsets,
        })));
        loop {
            match self.producer.event().await {
                Event::Ended(outcome) => return outcome,
                Event::Failed(code) => return Err(TransactionError::Fatal(code)),
                Event::Ready | Event::Records(_) => {}
            }
        }
    }
}
