//! Gives the logic in [`klamm_client::admin`] and [`klamm_client::lag`] access to a real cluster.

use anyhow::Result;
use klamm_client::admin::Brokers;
use klamm_net::client::admin::Admin;
use klamm_protocol::address::Address;
use klamm_protocol::time::Instant;
use klamm_protocol::{ApiKey, Request, Response};
use klamm_sys::clock::Clock;
use std::sync::LazyLock;
use std::time::Duration;

/// The instants of different clocks cannot be compared.
static CLOCK: LazyLock<Clock> = LazyLock::new(Clock::new);

/// The brokers that an admin client reaches.
pub(crate) struct Connected<'a>(pub(crate) &'a mut Admin);

impl Brokers for Connected<'_> {
    type Error = anyhow::Error;

    fn error(message: String) -> anyhow::Error {
        anyhow::Error::msg(message)
    }

    async fn send(
        &mut self,
        to: Option<&Address>,
        request: Request,
        version_max: i16,
    ) -> Result<Response> {
        match to {
            Some(to) => self.0.send_to(to, request, version_max).await,
            None => self.0.send(request, version_max).await,
        }
    }

    async fn negotiate(&mut self, to: &Address, api: ApiKey, version_max: i16) -> Result<i16> {
        self.0.negotiate(to, api, version_max).await
    }

    fn now(&self) -> Instant {
        CLOCK.at()
    }

    async fn sleep(&mut self, duration: Duration) {
        tokio::time::sleep(duration).await;
    }
}
