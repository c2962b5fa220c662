//! The interface to the driver, which owns the connections and the clock.

use klamm_protocol::time::{Instant, Now};
use klamm_protocol::{Request, Response};
use std::pin::Pin;
use std::time::Duration;

/// A boxed future that stays on one thread.
pub type LocalFuture<'a, T> = Pin<Box<dyn Future<Output = T> + 'a>>;

/// A broker's advertised host and port.
pub type Endpoint = (String, u16);

/// Access to a real or simulated cluster.
pub trait Transport {
    /// The client id in the headers of requests.
    fn client_id(&self) -> String;

    /// The client's time.
    fn now(&self) -> Now;

    /// Completes after `duration`.
    fn sleep(&self, duration: Duration) -> LocalFuture<'_, ()>;

    /// Sends a request once, to a bootstrap server if `to` is `None`. Concurrent calls must use
    /// different connections.
    ///
    /// An error means that the outcome is unknown. The driver must time out a call that gets no
    /// response.
    fn call(
        &self,
        to: Option<Endpoint>,
        version: i16,
        request: Request,
    ) -> LocalFuture<'_, Result<Response, String>>;

    /// Whether a fault, or the recovery from one, has affected the cluster at any time since
    /// `since`.
    ///
    /// Only then may a request get no response, or an error that reports an unavailable broker. The
    /// client sends its next checked request when the fault has ended, and by then a lost request
    /// must have taken effect or never will.
    fn had_fault(&self, _since: Instant) -> bool {
        false
    }

    /// A restart of a node, if one is due before this step. It loses no data, and completes when
    /// all replicas are in sync again.
    ///
    /// It is no fault, so it explains no error. The sequence then elects the preferred leaders of
    /// all partitions of the cluster.
    fn restart_before(&self, _step: usize) -> Option<LocalFuture<'_, ()>> {
        None
    }
}
