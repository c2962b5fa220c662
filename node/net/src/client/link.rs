//! One client connection: connects, writes requests in order, and returns the responses. The state
//! machine owns all timeouts.

use crate::buffer_pool::Pool;
use crate::connector::Connector;
use crate::framing::Frames;
use crate::in_flight::{self, InFlight, Outgoing};
use klamm_protocol::Response;
use klamm_protocol::address::Address;
use klamm_protocol::id::{CallId, ConnId};
use klamm_sys::net::{self, Reader, Writer};
use std::io;
use std::sync::atomic::AtomicU64;
use tokio::sync::mpsc;

/// What a connection tells its driver.
#[derive(Debug)]
pub(super) enum LinkEvent {
    Connected {
        conn: ConnId,
    },
    Closed {
        conn: ConnId,
        error: io::Error,
    },
    Answer {
        call: CallId,
        response: Box<Response>,
    },
    /// It has no answer, and has left.
    Written {
        call: CallId,
    },
}

/// Runs a connection until it breaks, or the driver closes `outgoing`.
pub(super) async fn run(
    conn: ConnId,
    (to, connector): (Address, Connector),
    client_id: String,
    mut outgoing: mpsc::UnboundedReceiver<Outgoing>,
    link_events: mpsc::UnboundedSender<LinkEvent>,
) {
    // The driver may close it before it stands.
    let connected = tokio::select! {
        biased;
        connected = connect(&to, &connector) => connected,
        None = outgoing.recv() => return,
    };
    let ended = async {
        let (reader, writer) = connected?;
        drop(link_events.send(LinkEvent::Connected { conn }));
        let (opens, moves) = (InFlight::default(), AtomicU64::new(0));
        let left = |call| drop(link_events.send(LinkEvent::Written { call }));
        tokio::select! {
            biased;
            ended = in_flight::Requests::new(writer, &client_id, &opens).write_all(connector.session(), &mut outgoing, |_| true, left) => ended,
            ended = read(Frames::new(reader, &moves, Pool::default()), &opens, &link_events) => ended,
        }
    };
    if let Err(error) = ended.await {
        drop(link_events.send(LinkEvent::Closed { conn, error }));
    }
}

async fn connect(to: &Address, connector: &Connector) -> io::Result<(Reader, Writer)> {
    connector.secure(&to.host, net::connect_any(&net::resolve(&to.to_string()).await?).await?).await
}

async fn read(
    mut frames: Frames<'_>,
    opens: &InFlight,
    link_events: &mpsc::UnboundedSender<LinkEvent>,
) -> io::Result<()> {
    loop {
        let len = in_flight::length(&mut frames).await?;
        let frame = frames.body(len).await?;
        let Some((call, response)) = opens.next()?.decode(frame).await? else { continue };
        if link_events.send(LinkEvent::Answer { call, response: Box::new(response) }).is_err() {
            return Ok(());
        }
    }
}
