//! Lets the sequences of `klamm_spec` run as a script.

use super::{PORTS, Script};
use crate::world::actor::ClientId;
use klamm_protocol::time::{Instant, Now};
use klamm_protocol::{Request, Response};
use klamm_spec::{Endpoint, LocalFuture, Transport};
use std::cell::RefCell;
use std::time::Duration;

/// Connections are replaced at this age, so that no request meets one that a broker is closing as
/// idle.
const AGE_MAX: Duration = Duration::from_secs(8);

pub(crate) struct ScriptTransport {
    script: Script,
    client: ClientId,
    bootstrap: u32,
    /// Handles without a request in flight, and when they were created.
    idle: RefCell<Vec<(Script, Instant)>>,
}

impl ScriptTransport {
    pub(crate) fn new(script: Script, client: ClientId, bootstrap: u32) -> Self {
        Self { script, client, bootstrap, idle: RefCell::default() }
    }

    pub(crate) fn disconnect(&self) {
        self.idle.borrow_mut().clear();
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

    fn call(
        &self,
        to: Option<Endpoint>,
        version: i16,
        request: Request,
    ) -> LocalFuture<'_, Result<Response, String>> {
        Box::pin(async move {
            // A relocated node advertises `node-1.2`.
            let node = |(host, _): Endpoint| {
                host.split(['-', '.'])
                    .find_map(|it| it.parse().ok())
                    .ok_or(format!("unknown host {host}"))
            };
            let now = self.script.now();
            // A share session ends with its connection, which is in constant use meanwhile.
            let is_in_session =
                matches!(request, Request::ShareFetch(_) | Request::ShareAcknowledge(_));
            self.idle
                .borrow_mut()
                .retain(|(_, created)| is_in_session || now.since(*created) < AGE_MAX);
            let (script, created) =
                self.idle.borrow_mut().pop().unwrap_or_else(|| (self.script.fork(), now));
            let response = script
                .exchange((to.map_or(Ok(self.bootstrap), node)?, PORTS[0]), (version, request))
                .await;
            self.idle.borrow_mut().push((script, created));
            response
        })
    }
}
