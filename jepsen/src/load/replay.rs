//! Sends a list of prepared requests again and again.

use super::Client;
use super::connection::{Broker, Connection, Prepared};
use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;
use klamm_protocol::error::ErrorCode;
use std::path::PathBuf;

#[derive(clap::Args)]
pub(super) struct Options {
    /// Request frames, in one file for each connection. SASL requests are sent only once.
    #[arg(required = true)]
    files: Vec<PathBuf>,
    /// Use a new connection for each request.
    #[arg(long)]
    reconnect: bool,
}

impl Options {
    pub(super) async fn clients(&self, broker: &Broker) -> Result<Vec<Replay>> {
        let mut clients = Vec::new();
        for path in &self.files {
            let read = std::fs::read(path).with_context(|| path.display().to_string());
            let (mut bytes, mut requests) = (Bytes::from(read?), Vec::new());
            while !bytes.is_empty() {
                requests.push((Prepared::read(&mut bytes)?, 1));
            }
            let mut client = Replay::new(broker, requests, 1).await?;
            client.reconnects = self.reconnect;
            clients.push(client);
        }
        Ok(clients)
    }
}

struct Entry {
    request: Prepared,
    units: u64,
    /// The last response. An equal one is not decoded again.
    checked: Option<Bytes>,
}

pub(super) struct Replay {
    broker: Broker,
    connection: Connection,
    login: Vec<Prepared>,
    entries: Vec<Entry>,
    next: usize,
    in_flight: usize,
    reconnects: bool,
}

impl Replay {
    /// Each request comes with its units.
    pub(super) async fn new(
        broker: &Broker,
        requests: Vec<(Prepared, u64)>,
        in_flight: usize,
    ) -> Result<Self> {
        let (mut login, mut entries) = (Vec::new(), Vec::new());
        for (request, units) in requests {
            if request.api().is_sasl() {
                login.push(request);
            } else {
                entries.push(Entry { request, units, checked: None });
            }
        }
        ensure!(!entries.is_empty(), "there is no request to repeat");
        let (broker, connection) = (broker.clone(), connect(broker, &login).await?);
        Ok(Self { broker, connection, login, entries, next: 0, in_flight, reconnects: false })
    }
}

impl Client for Replay {
    async fn step(&mut self) -> Result<u64> {
        if self.reconnects {
            self.connection = connect(&self.broker, &self.login).await?;
        }
        let count = self.entries.len();
        let indexes = (self.next..self.next + self.in_flight).map(|index| index % count);
        self.next = (self.next + self.in_flight) % count;
        for index in indexes.clone() {
            self.connection.send(&self.entries[index].request).await?;
        }
        let mut units = 0;
        for index in indexes {
            let (entry, response) = (&mut self.entries[index], self.connection.receive().await?);
            if entry.checked.as_ref() != Some(&response) {
                entry.request.check(response.clone(), ErrorCode::NONE)?;
                entry.checked = Some(response);
            }
            units += entry.units;
        }
        Ok(units)
    }
}

async fn connect(broker: &Broker, login: &[Prepared]) -> Result<Connection> {
    let mut connection = broker.connect().await?;
    for request in login {
        connection.send(request).await?;
        request.check(connection.receive().await?, ErrorCode::NONE)?;
    }
    Ok(connection)
}
