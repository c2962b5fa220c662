//! The inputs and effects exchanged between a client state machine (producer or consumer) and its
//! driver.
//!
//! The driver holds only sockets and a clock. It turns each effect into I/O and each completion
//! into an input. The state machines own all timeouts and retries. `C` is the application's command
//! type and `E` its event type.
//!
//! ```text
//! loop { machine.handle_input(now, input);  while let Some(effect) = machine.poll_effect() { … }  wait for an input, or until machine.deadline() }
//! ```

use klamm_protocol::address::Address;
use klamm_protocol::id::{CallId, ConnId};
use klamm_protocol::{Request, Response};

/// Something that happened. Inputs about a connection that the machine has closed are ignored.
#[derive(Clone, Debug)]
pub enum Input<C> {
    /// The instant that `deadline()` named has come, or the driver felt like it.
    Tick,
    /// The application asks for something.
    App(C),
    /// A connection stands.
    Connected {
        /// Which.
        conn: ConnId,
    },
    /// A connection is gone, or was never made: refused, reset, ended by the peer, or its bytes
    /// were malformed.
    Closed {
        /// Which.
        conn: ConnId,
    },
    /// A request that has no answer has left: the operating system has it.
    Written {
        /// Which.
        call: CallId,
    },
    /// A response, decoded in the version its request was sent in.
    Answer {
        /// To which call.
        call: CallId,
        /// What it says.
        response: Box<Response>,
    },
}

/// Something to be done, in order.
#[derive(Clone, Debug)]
pub enum Effect<E> {
    /// Make a connection; the answer is `Connected` or `Closed`. The machine owns the time-out.
    Connect {
        /// Its name from now on; never used twice by one machine.
        conn: ConnId,
        /// To where.
        to: Address,
    },
    /// Write a request, behind those sent before on this connection.
    Send {
        /// On which connection: one that was `Connected`.
        conn: ConnId,
        /// Its name from now on; never used twice by one machine. Its low 32 bits serve as the
        /// correlation id.
        call: CallId,
        /// In which version to encode it, and to decode its response.
        version: i16,
        /// What to write.
        request: Box<Request>,
        /// Whether a response will come. `Produce` with acks=0 has none, and the driver reports
        /// `Written` instead.
        answered: bool,
    },
    /// Close a connection; nothing about it is wanted any more.
    Close {
        /// Which.
        conn: ConnId,
        /// Why, for traces.
        why: &'static str,
    },
    /// Tell the application.
    Event(E),
}
