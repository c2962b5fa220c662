//! Finds the requests and responses in the bytes that a connection sends, so that the simulator can
//! delay a chosen one.

use super::Wire;
use bytes::Buf as _;
use klamm_protocol::ApiKey;
use std::cell::Cell;
use std::net::IpAddr;
use std::time::Duration;
use tokio::time::Instant;

/// A frame's length, and a request's API key, version and correlation id.
const HEAD_BYTES: usize = 12;

/// A request or response that is being sent.
#[derive(Clone, Copy, Debug)]
pub struct Message {
    /// Its API.
    pub api: ApiKey,
    /// Whether the server sends it.
    pub is_response: bool,
    /// The machine that opened the connection.
    pub client: IpAddr,
    /// The machine that accepted it.
    pub server: IpAddr,
}

thread_local! {
    static DELAY: Cell<fn(Message) -> Option<Duration>> = const { Cell::new(|_| None) };
}

/// Sets the function that decides how long each message on this thread is delayed. Later messages
/// on its connection wait behind it.
pub fn set_message_delay(delay: fn(Message) -> Option<Duration>) {
    DELAY.set(delay);
}

/// The position in the frames that one end of a connection sends.
#[derive(Debug, Default)]
pub(super) struct Frames {
    head: [u8; HEAD_BYTES],
    /// Bytes of the current frame.
    sent: usize,
}

impl Frames {
    pub(super) fn on_sent(&mut self, wire: &Wire, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            if self.sent < HEAD_BYTES {
                self.head[self.sent] = bytes.get_u8();
                self.sent += 1;
            } else {
                let count = bytes.len().min(self.frame_bytes() - self.sent);
                bytes.advance(count);
                self.sent += count;
            }
            if self.sent == self.frame_bytes() {
                let delay = self.message(wire).and_then(DELAY.get());
                delay.into_iter().for_each(|delay| wire.outgoing.hold(Instant::now() + delay));
                *self = Self::default();
            }
        }
    }

    fn frame_bytes(&self) -> usize {
        4 + (&self.head[..]).get_u32() as usize
    }

    fn message(&self, wire: &Wire) -> Option<Message> {
        let (mut head, peer) = (&self.head[4..], wire.peer.ip());
        if !wire.outgoing.carries_requests() {
            return Some(Message {
                api: wire.incoming.on_response(head.get_i32())?,
                is_response: true,
                client: peer,
                server: wire.local,
            });
        }
        let (api, _version) = (ApiKey::from_number(head.get_i16())?, head.get_i16());
        wire.outgoing.on_request(head.get_i32(), api);
        Some(Message { api, is_response: false, client: wire.local, server: peer })
    }
}
