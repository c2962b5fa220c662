//! Reads the requests of a connection that has yet to log in with SASL: small ones, one at a time,
//! until a deadline.

use super::budget::Announced;
use super::receive::Received;
use super::{End, Reading};
use bytes::{BufMut as _, Bytes};
use klamm_net::framing::Frames;
use klamm_protocol::id::CorrelationId;
use klamm_protocol::wire::api::sasl_authenticate::SaslAuthenticateRequest;
use klamm_protocol::{Request, RequestHeader, Response, encode_request};
use std::time::Duration;

const LOGIN_TIME_MAX: Duration = Duration::from_secs(30);
/// The API key and version of SaslHandshake v0, after which the SASL messages are bare frames.
const HANDSHAKE_V0: [u8; 4] = [0, 17, 0, 0];

impl Reading<'_> {
    /// Returns once the core has accepted a login.
    pub(super) async fn log_in(
        &mut self,
        frames: &mut Frames<'_>,
        frame_bytes_max: usize,
    ) -> Result<(), End> {
        let late = |_| End::quiet(format!("no SASL login within {} s", LOGIN_TIME_MAX.as_secs()));
        tokio::time::timeout(LOGIN_TIME_MAX, self.exchange(frames, frame_bytes_max))
            .await
            .map_err(late)?
    }

    async fn exchange(
        &mut self,
        frames: &mut Frames<'_>,
        frame_bytes_max: usize,
    ) -> Result<(), End> {
        let (flow, mut is_bare) = (self.flow, false);
        while !flow.is_authenticated() {
            let length =
                frames.length().await?.ok_or_else(|| End::quiet("disconnected by the peer"))?;
            let Some(len) = usize::try_from(length).ok().filter(|len| *len <= frame_bytes_max)
            else {
                return Err(End::fault(format!(
                    "invalid request size of {length} bytes before a login; \
                     `sasl.server.max.receive.size` is {frame_bytes_max}"
                )));
            };
            let frame = frames.body(len).await?;
            flow.set_bare(is_bare);
            let frame = if is_bare { wrap(frame) } else { frame };
            is_bare |= frame.starts_with(&HANDSHAKE_V0);
            // Anyone can use the client id of a node.
            let announced =
                Announced { is_from_node: false, ..Announced::new(frame.len(), &frame) };
            let place = flow.place(announced.api).await;
            let charge =
                flow.charge(&announced, self.shared.budget.limiter(&announced, false)).await;
            self.submit(Received { announced, frame, charge, place, is_expensive: true }).await?;
            flow.quiet().await;
        }
        flow.set_bare(false);
        Ok(())
    }
}

/// A SaslAuthenticate request with this message, without its length.
fn wrap(auth_bytes: Bytes) -> Bytes {
    let request = Request::from(SaslAuthenticateRequest { auth_bytes });
    let header = RequestHeader::new(request.api(), 0, CorrelationId(0), None);
    encode_request(&header, &request).bytes().expect("it refers to no file").slice(4..)
}

/// The bare frame for a SaslAuthenticate response. A failure has none: the connection is just
/// closed.
pub(super) fn unwrap(response: &Response) -> Option<Bytes> {
    let Response::SaslAuthenticate(response) = response else {
        return None;
    };
    let mut frame = i32::try_from(response.auth_bytes.len()).ok()?.to_be_bytes().to_vec();
    frame.put(&response.auth_bytes[..]);
    response.error_code.is_none().then(|| frame.into())
}
