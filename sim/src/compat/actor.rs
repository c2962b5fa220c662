//! The released interface of simulated clients.

use crate::cluster::mesh::Mesh;
use crate::workload::{admin, group, producer, reader};
use crate::world::actor::{self as current, ClientId};
use klamm_core::client::io::Address;
use klamm_core::id::{CallId, ConnId};
use klamm_core::time::{Instant, Now};
use klamm_core::wire::{Request, Response};

/// Something that happened to a client.
#[derive(Clone, Debug)]
pub enum ToClient {
    /// Its deadline has come, or it has just begun.
    Tick,
    /// A connection stands.
    Connected {
        /// Which, by the client's own name.
        conn: ConnId,
    },
    /// A connection is gone, or was never made.
    Closed {
        /// Which.
        conn: ConnId,
    },
    /// An answer.
    Answer {
        /// To which call.
        call: CallId,
        /// What it says.
        response: Box<Response>,
    },
}

/// Something a client does.
#[derive(Clone, Debug)]
pub enum FromClient {
    /// Connects.
    Connect {
        /// By this name.
        conn: ConnId,
        /// To whom.
        to: Address,
    },
    /// Sends a request.
    Send {
        /// On which connection.
        conn: ConnId,
        /// Comes back with the answer.
        call: CallId,
        /// In which version.
        version: i16,
        /// What.
        request: Box<Request>,
        /// Whether an answer will come.
        answered: bool,
    },
    /// Closes a connection.
    Close {
        /// Which.
        conn: ConnId,
    },
}

/// A client machine with the application on top of it.
pub trait Actor {
    /// Takes in what happened.
    fn handle(&mut self, now: Now, input: ToClient);
    /// The next thing to do.
    fn poll(&mut self) -> Option<FromClient>;
    /// When to tick it.
    fn deadline(&self) -> Option<Instant>;
}

impl ToClient {
    /// An envelope stays one: the released clients of this crate send none.
    #[inline]
    pub(super) fn widen(self) -> current::ToClient {
        match self {
            Self::Tick => current::ToClient::Tick,
            Self::Connected { conn } => current::ToClient::Connected { conn },
            Self::Closed { conn } => current::ToClient::Closed { conn },
            Self::Answer { call, response } => current::ToClient::Answer { call, response: Box::new(response.widen()) },
        }
    }
}

impl FromClient {
    #[inline]
    pub(super) fn from_current(effect: current::FromClient) -> Self {
        match effect {
            current::FromClient::Connect { conn, to } => Self::Connect { conn, to },
            current::FromClient::Send { conn, call, version, request, answered } => {
                let (version, request) = Request::from_current(version, *request);
                Self::Send { conn, call, version, request: Box::new(request), answered }
            }
            current::FromClient::Close { conn } => Self::Close { conn },
        }
    }
}

macro_rules! actors {
    ($($actor:ty),*) => {$(
        impl Actor for $actor {
            #[inline]
            fn handle(&mut self, now: Now, input: ToClient) {
                current::Actor::handle(self, now, input.widen());
            }

            #[inline]
            fn poll(&mut self) -> Option<FromClient> {
                current::Actor::poll(self).map(FromClient::from_current)
            }

            #[inline]
            fn deadline(&self) -> Option<Instant> {
                current::Actor::deadline(self)
            }
        }
    )*};
}

actors!(admin::AdminActor, group::member::MemberActor, group::watch::Watch, producer::ProducerActor, reader::ReaderActor);

impl Mesh {
    /// Adds a client, which gets its first tick at once.
    #[inline]
    pub fn add_client(&mut self, id: ClientId, actor: Box<dyn Actor>) {
        self.add_actor(id, Box::new(Adapter { actor, now: Now::default(), envelopes: Vec::new() }));
    }
}

struct Adapter {
    actor: Box<dyn Actor>,
    now: Now,
    /// The calls in flight whose responses go into an envelope, with their versions.
    envelopes: Vec<(CallId, ConnId, i16)>,
}

impl current::Actor for Adapter {
    #[inline]
    fn handle(&mut self, now: Now, input: current::ToClient) {
        self.now = now;
        let input = match input {
            current::ToClient::Tick => ToClient::Tick,
            current::ToClient::Connected { conn } => ToClient::Connected { conn },
            current::ToClient::Closed { conn } => {
                self.envelopes.retain(|(_, on, _)| *on != conn);
                ToClient::Closed { conn }
            }
            current::ToClient::Answer { call, response } => {
                let version = self.envelopes.extract_if(.., |(of, ..)| *of == call).next().map(|(.., version)| version);
                ToClient::Answer { call, response: Box::new(Response::from_current(version, *response)) }
            }
        };
        self.actor.handle(now, input);
    }

    #[inline]
    fn poll(&mut self) -> Option<current::FromClient> {
        Some(match self.actor.poll()? {
            FromClient::Connect { conn, to } => current::FromClient::Connect { conn, to },
            FromClient::Close { conn } => {
                self.envelopes.retain(|(_, on, _)| *on != conn);
                current::FromClient::Close { conn }
            }
            FromClient::Send { conn, call, version: released, request, answered } => {
                let Ok((version, request)) = request.into_current(released) else {
                    // A broker would close the connection.
                    self.handle(self.now, current::ToClient::Closed { conn });
                    return Some(current::FromClient::Close { conn });
                };
                self.envelopes.extend((answered && version != released).then_some((call, conn, version)));
                current::FromClient::Send { conn, call, version, request: Box::new(request), answered }
            }
        })
    }

    #[inline]
    fn deadline(&self) -> Option<Instant> {
        self.actor.deadline()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::compat::line::Line;
    use crate::compat::solo::{Soloist, Task};
    use current::Actor as _;
    use klamm_core::error::ErrorCode;
    use klamm_core::wire::api::end_txn::{EndTxnRequest, EndTxnResponse};
    use klamm_core::wire::extension::{ExtensionRequest, ExtensionResponse};
    use std::sync::mpsc::{Sender, channel};

    struct EndsTransactions(Sender<Response>);

    impl Task for EndsTransactions {
        fn next(&self) -> Option<Instant> {
            Some(Instant::default())
        }

        fn ask(&mut self, now: Now, line: &mut Line) {
            let (extension, request) = ExtensionRequest::from(EndTxnRequest::default()).envelope(1);
            line.ask(now, extension.envelope_version(), request);
        }

        fn hear(&mut self, _: Now, _: &mut Line, response: &Response) {
            self.0.send(response.clone()).unwrap();
        }
    }

    #[test]
    fn a_released_task_gets_an_envelope_in_the_version_of_its_request() {
        let ((sender, responses), now) = (channel(), Now::default());
        let actor = Box::new(Soloist::new(vec![current::node_address(1)], EndsTransactions(sender)));
        let mut adapter = Adapter { actor, now, envelopes: Vec::new() };
        adapter.handle(now, current::ToClient::Tick);
        let Some(current::FromClient::Connect { conn, .. }) = adapter.poll() else { panic!("it does not connect") };
        adapter.handle(now, current::ToClient::Connected { conn });
        let Some(current::FromClient::Send { call, version, request, .. }) = adapter.poll() else { panic!("it sends nothing") };
        assert_eq!((version, *request), (1, EndTxnRequest::default().into()));

        let body = EndTxnResponse { error_code: ErrorCode::INVALID_TXN_STATE, ..Default::default() };
        adapter.handle(now, current::ToClient::Answer { call, response: Box::new(body.clone().into()) });
        assert_eq!(responses.try_recv(), Ok(ExtensionResponse::from(body).envelope(1)));
    }
}
