//! The inputs and effects exchanged between a client state machine (producer or consumer) and its
//! driver.
//!
//! The driver holds only sockets and a clock. It turns each effect into I/O and each completion
//! into an input. The state machines own all timeouts and retries. `C` is the application's command
//! type and `E` its event type.
//!
//! ```text
//! loop {
//!     machine.handle_input(now, input);
//!     while let Some(effect) = machine.poll_effect() { … }
//!     wait for an input, or until machine.deadline()
//! }
//! ```

use klamm_protocol::address::Address;
use klamm_protocol::id::{CallId, ConnId};
use klamm_protocol::{Request, Response};

/// An input to a state machine. Inputs for a connection that the machine has closed are ignored.
#[derive(Clone, Debug)]
pub enum Input<C> {
    /// The time from `deadline()` has been reached. Extra ticks are harmless.
    Tick,
    /// A command from the application.
    App(C),
    /// A connection was established.
    Connected {
        /// The connection.
        conn: ConnId,
    },
    /// A connection closed or could not be established: it was refused, reset, closed by the peer,
    /// or sent malformed data.
    Closed {
        /// The connection.
        conn: ConnId,
    },
    /// A request without a response has been handed to the operating system.
    Written {
        /// The request's id.
        call: CallId,
    },
    /// A response, decoded in the version its request was sent in.
    Response {
        /// The request's id.
        call: CallId,
        /// The decoded response.
        response: Box<Response>,
    },
}

/// An operation for the driver. Effects must be performed in order.
#[derive(Clone, Debug)]
pub enum Effect<E> {
    /// Open a connection, and report `Connected` or `Closed`. The machine handles the timeout.
    Connect {
        /// The connection's id, which this machine never reuses.
        conn: ConnId,
        /// The address to connect to.
        to: Address,
    },
    /// Write a request, after the earlier ones on this connection.
    Send {
        /// A connection that was reported as `Connected`.
        conn: ConnId,
        /// The request's id, which this machine never reuses. Its low 32 bits are the correlation
        /// id.
        call: CallId,
        /// The API version for encoding the request and decoding its response.
        version: i16,
        /// The request to write.
        request: Box<Request>,
        /// Whether a response will come. `Produce` with acks=0 has none, and the driver reports
        /// `Written` instead.
        expects_response: bool,
    },
    /// Close a connection. The machine needs no more inputs for it.
    Close {
        /// The connection.
        conn: ConnId,
        /// The reason, for traces.
        why: &'static str,
    },
    /// Deliver an event to the application.
    Event(E),
}
