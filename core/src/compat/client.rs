//! The released inputs and effects of the client machines.

use super::messages::{Request, Response};
use crate::client::consumer::{self, Consumer};
use crate::client::producer::transactional::{self, TransactionalProducer};
use crate::client::producer::{self, Producer};
use crate::id::{CallId, ConnId};
use crate::net::Address;
use crate::time::Now;
use crate::{client, protocol};

/// The released form of [`client::Input`].
#[allow(missing_docs)]
#[derive(Clone, Debug)]
pub enum Input<C> {
    Tick,
    App(C),
    Connected { conn: ConnId },
    Closed { conn: ConnId },
    Written { call: CallId },
    Answer { call: CallId, response: Box<Response> },
}

impl<C> Input<C> {
    fn into_current(self, api_of_call: impl FnOnce(CallId) -> Option<(protocol::ApiKey, i16)>) -> client::Input<C> {
        match self {
            Self::Tick => client::Input::Tick,
            Self::App(it) => client::Input::App(it),
            Self::Connected { conn } => client::Input::Connected { conn },
            Self::Closed { conn } => client::Input::Closed { conn },
            Self::Written { call } => client::Input::Written { call },
            Self::Answer { call, response } => client::Input::Answer { call, response: Box::new(response.into_current(api_of_call(call))) },
        }
    }
}

/// The released form of [`client::Effect`].
#[allow(missing_docs)]
#[derive(Clone, Debug)]
pub enum Effect<E> {
    Connect { conn: ConnId, to: Address },
    Send { conn: ConnId, call: CallId, version: i16, request: Box<Request>, answered: bool },
    Close { conn: ConnId, why: &'static str },
    Event(E),
}

impl<E> Effect<E> {
    fn from_current(effect: client::Effect<E>) -> Self {
        match effect {
            client::Effect::Connect { conn, to } => Self::Connect { conn, to },
            client::Effect::Send { conn, call, version, request, answered } => {
                let (version, request) = Request::from_current(version, *request);
                Self::Send { conn, call, version, request: Box::new(request), answered }
            }
            client::Effect::Close { conn, why } => Self::Close { conn, why },
            client::Effect::Event(it) => Self::Event(it),
        }
    }
}

macro_rules! machines {
    ($($module:ident::$Machine:ident),*) => {$(
        impl $Machine {
            /// The released form of [`handle_input`](Self::handle_input).
            #[inline]
            pub fn handle(&mut self, now: Now, input: Input<$module::Command>) {
                self.handle_input(now, input.into_current(|call| self.api_of_call(call)));
            }

            /// The released form of [`poll_effect`](Self::poll_effect).
            #[inline]
            pub fn poll(&mut self) -> Option<Effect<$module::Event>> {
                self.poll_effect().map(Effect::from_current)
            }
        }
    )*};
}

machines!(producer::Producer, transactional::TransactionalProducer, consumer::Consumer);
