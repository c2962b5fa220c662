//! Lets the sequences of `klamm_spec` run as a script.

use super::{PORTS, Script};
use crate::actor::ClientId;
use klamm_core::protocol::{Request, Response};
use klamm_core::time::Now;
use klamm_spec::{Endpoint, LocalFuture, Transport};
use std::cell::RefCell;
use std::time::Duration;

pub(crate) struct ScriptTransport {
    script: Script,
    client: ClientId,
    bootstrap: u32,
    /// Handles without a request in flight.
    idle: RefCell<Vec<Script>>,
}

impl ScriptTransport {
    pub(crate) fn new(script: Script, client: ClientId, bootstrap: u32) -> Self {
        Self { script, client, bootstrap, idle: RefCell::default() }
    }
}

impl Transport for ScriptTransport {
    fn client_id(&self) -> String {
        format!("client-{}", self.client.0)
    }

    fn now(&self) -> Now {
        Now { at: self.script.now(), wall: self.script.wall() }
    }

    fn sleep(&self, duration: Duration) -> LocalFuture<'_, ()> {
        Box::pin(self.script.sleep(duration))
    }

    fn call(&self, to: Option<Endpoint>, version: i16, request: Request) -> LocalFuture<'_, Result<Response, String>> {
        Box::pin(async move {
            let node = |(host, _): Endpoint| host.trim_start_matches("node-").parse().map_err(|_| format!("unknown host {host}"));
            let script = self.idle.borrow_mut().pop().unwrap_or_else(|| self.script.fork());
            let response = script.exchange((to.map_or(Ok(self.bootstrap), node)?, PORTS[0]), (version, request)).await;
            self.idle.borrow_mut().push(script);
            response
        })
    }
}
