//! Forwards admin requests to the active controller in an `Envelope` (KIP-590), retrying while
//! there is none, and unwraps those that arrive.

use super::authentication::Sender;
use super::connections::QueuedRequest;
use super::errors::{error_response, not_controller_response};
use crate::broker::context::{CallOutcome, Calls, Context, Deadline, TimerKind, Timers};
use crate::broker::io::Lane;
use bytes::Bytes;
use klamm_metadata::security::Identity;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{CallId, ConnId, CorrelationId};
use klamm_protocol::request::Token;
use klamm_protocol::time::Instant;
use klamm_protocol::wire::api::envelope::{EnvelopeRequest, EnvelopeResponse};
use klamm_protocol::{
    ApiKey, RequestHeader, Response, decode_request, decode_response, encode_request,
    encode_response,
};
use klamm_protocol::{guard, probe};
use std::collections::VecDeque;
use std::time::Duration;

/// How long a controller is looked for, whatever timeout the request has. Kafka's brokers look for
/// 60 s, by when most clients have disconnected.
const TIMEOUT: Duration = Duration::from_secs(30);
const RETRY: Duration = Duration::from_millis(50);

#[derive(Clone, Debug)]
struct Forwarded {
    request: QueuedRequest,
    /// Lower than the client's if the controller does not support that.
    version: i16,
    identity: Identity,
    deadline: Instant,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Retry(Token);

impl TimerKind for Retry {
    fn reason(self) -> &'static str {
        "retry of a forwarded request"
    }
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Forwarder {
    outgoing: SortedMap<Token, Forwarded>,
    /// Requests that this node handles itself after all, having become the active controller.
    taken_back: VecDeque<(Token, QueuedRequest)>,
    /// The inner correlation id and version of each request that arrived in an envelope.
    incoming: SortedMap<Token, (CorrelationId, i16)>,
    calls: Calls<Token>,
    timers: Timers<Retry>,
}

impl Forwarder {
    pub(crate) fn forward(
        &mut self,
        cx: &mut Context,
        token: Token,
        sender: Sender,
        request: QueuedRequest,
    ) {
        let Sender::Client(identity) = sender else {
            // This node's own request to the controller, which it no longer is.
            let response = error_response(
                &request.body,
                request.header.version,
                ErrorCode::NOT_CONTROLLER,
                None,
            );
            return cx.reply(token, response.expect("every forwarded API has an error response"));
        };
        self.outgoing.insert(
            token,
            Forwarded {
                version: request.header.version,
                request,
                identity,
                deadline: cx.now().after(TIMEOUT),
            },
        );
        self.send(cx, token);
    }

    fn send(&mut self, cx: &mut Context, token: Token) {
        let Forwarded { request, version, identity, .. } = &self.outgoing[&token];
        let envelope = identity.envelope(encode(request, *version));
        if !self.calls.send_to_controller(cx, Lane::Forward, envelope, token) {
            self.timers.set(cx, RETRY, Retry(token));
        }
    }

    fn retry(&mut self, cx: &mut Context, token: Token, is_active_controller: bool) {
        let Some(forwarded) =
            self.outgoing.get(&token).filter(|_| !self.calls.is_in_flight(&token))
        else {
            return;
        };
        if !is_active_controller && cx.now() < forwarded.deadline {
            return self.send(cx, token);
        }
        if is_active_controller {
            return self
                .taken_back
                .extend(self.outgoing.remove(&token).map(|forwarded| (token, forwarded.request)));
        }
        probe!("no controller was found for a forwarded request");
        self.fail(
            cx,
            token,
            ErrorCode::REQUEST_TIMED_OUT,
            "no active controller was found in time",
        );
    }

    fn fail(&mut self, cx: &mut Context, token: Token, code: ErrorCode, why: &'static str) {
        let Some(Forwarded { request, .. }) = self.outgoing.remove(&token) else { return };
        match error_response(&request.body, request.header.version, code, None) {
            Some(body) => cx.reply(token, body),
            None => cx.close(token.conn, why),
        }
    }

    /// An older controller gets the request in the previous version, if that loses nothing.
    fn on_unsupported_version(&mut self, cx: &mut Context, token: Token) {
        let Some(Forwarded { request, version, .. }) = self.outgoing.get_mut(&token) else {
            return;
        };
        *version -= 1;
        let is_lossless = |version| {
            decode_request(encode(request, version)).is_ok_and(|(_, body)| body == request.body)
        };
        if request.header.api.versions().contains(version) && is_lossless(*version) {
            self.send(cx, token);
        } else {
            self.fail(
                cx,
                token,
                ErrorCode::UNSUPPORTED_VERSION,
                "the active controller does not support this request",
            );
        }
    }

    /// Handles `ControllerEvent::Activated`.
    pub(crate) fn on_activated(&mut self, cx: &mut Context) {
        for token in self.outgoing.keys().copied().collect::<Vec<_>>() {
            self.retry(cx, token, true);
        }
    }

    pub(crate) fn poll_taken_back(&mut self) -> Option<(Token, QueuedRequest)> {
        self.taken_back.pop_front()
    }

    pub(crate) fn awaits_call(&self, call: CallId) -> bool {
        self.calls.contains(call)
    }

    pub(crate) fn on_response(&mut self, cx: &mut Context, call: CallId, outcome: CallOutcome) {
        let Some((token, forwarded)) =
            self.calls.take(call).and_then(|token| Some((token, self.outgoing.get(&token)?)))
        else {
            return;
        };
        let data = match outcome {
            Ok(Response::Envelope(envelope)) if envelope.error_code == ErrorCode::NONE => {
                envelope.response_data
            }
            Ok(Response::Envelope(envelope))
                if envelope.error_code == ErrorCode::UNSUPPORTED_VERSION =>
            {
                return self.on_unsupported_version(cx, token);
            }
            Ok(_) | Err(_) => None,
        };
        let header = &forwarded.request.header;
        if let Some((_, mut body)) =
            data.and_then(|data| decode_response(header.api, forwarded.version, data).ok())
        {
            // From version 2 on there is only one error for all features.
            if let Response::UpdateFeatures(body) = &mut body
                && let Some(failed) = body
                    .results
                    .iter()
                    .find(|result| header.version >= 2 && !result.error_code.is_none())
            {
                (body.error_code, body.error_message) =
                    (failed.error_code, failed.error_message.clone());
            }
            self.outgoing.remove(&token);
            cx.reply(token, body);
        } else {
            self.timers.set(cx, RETRY, Retry(token));
        }
    }

    pub(super) fn deadline(&self) -> Deadline {
        self.timers.deadline()
    }

    pub(super) fn on_timer(&mut self, cx: &mut Context, is_active_controller: bool) {
        while let Some(Retry(token)) = self.timers.pop_expired(cx) {
            self.retry(cx, token, is_active_controller);
        }
    }

    /// Returns the request in an envelope, to be handled under the envelope's token. Otherwise
    /// responds with an error.
    pub(crate) fn unwrap(
        &mut self,
        cx: &mut Context,
        token: Token,
        envelope: EnvelopeRequest,
        is_active_controller: bool,
    ) -> Option<QueuedRequest> {
        if !is_active_controller {
            cx.reply(token, envelope_error(ErrorCode::NOT_CONTROLLER));
            return None;
        }
        let Some(identity) = Identity::of_envelope(&envelope) else {
            cx.reply(token, envelope_error(ErrorCode::PRINCIPAL_DESERIALIZATION_FAILURE));
            return None;
        };
        let Some((header, body)) = decode_request(envelope.request_data)
            .ok()
            .filter(|(header, _)| is_forwarded(header.api))
        else {
            cx.reply(token, envelope_error(ErrorCode::INVALID_REQUEST));
            return None;
        };
        self.incoming.insert(token, (header.correlation, header.version));
        let forwarded_for = guard!(ForwardAsBroker, Some(identity));
        Some(QueuedRequest { forwarded_for, ..QueuedRequest::new(cx, header, body, Vec::new()) })
    }

    /// Puts a response into an envelope if its request came in one.
    pub(crate) fn wrap(&mut self, token: Token, body: &mut Response) {
        let Some((correlation, version)) = self.incoming.remove(&token) else { return };
        let frame = encode_response(correlation, version, body)
            .bytes()
            .expect("the controller's responses are in memory");
        *body =
            EnvelopeResponse { response_data: Some(frame.slice(4..)), error_code: ErrorCode::NONE }
                .into();
    }

    /// Handles `ControllerEvent::Abandoned`.
    pub(crate) fn redirect(&mut self, cx: &mut Context, token: Token, api: ApiKey) {
        if self.incoming.remove(&token).is_some() {
            return cx.reply(token, envelope_error(ErrorCode::NOT_CONTROLLER));
        }
        match not_controller_response(api) {
            Some(body) => cx.reply(token, body),
            None => cx.close(
                token.conn,
                "this node stopped being the active controller during a request",
            ),
        }
    }

    pub(super) fn on_closed(&mut self, conn: ConnId) {
        self.outgoing.retain(|token, _| token.conn != conn);
        self.taken_back.retain(|(token, _)| token.conn != conn);
        self.incoming.retain(|token, _| token.conn != conn);
    }

    /// The connection of each request that it holds.
    pub(crate) fn connections(&self) -> impl Iterator<Item = ConnId> {
        self.outgoing.keys().chain(self.incoming.keys()).map(|token| token.conn)
    }
}

/// The request without its length.
fn encode(request: &QueuedRequest, version: i16) -> Bytes {
    let header = RequestHeader { version, ..request.header.clone() };
    encode_request(&header, &request.body).bytes().expect("admin requests are in memory").slice(4..)
}

fn envelope_error(error_code: ErrorCode) -> EnvelopeResponse {
    EnvelopeResponse { response_data: None, error_code }
}

/// Whether any broker accepts this admin request on behalf of the active controller.
pub(super) fn is_forwarded(api: ApiKey) -> bool {
    matches!(
        api,
        ApiKey::CreateTopics
            | ApiKey::DeleteTopics
            | ApiKey::CreatePartitions
            | ApiKey::AlterConfigs
            | ApiKey::IncrementalAlterConfigs
            | ApiKey::ElectLeaders
            | ApiKey::AlterPartitionReassignments
            | ApiKey::ListPartitionReassignments
            | ApiKey::UnregisterBroker
            | ApiKey::UnregisterController
            | ApiKey::UpdateFeatures
            | ApiKey::DescribeQuorum
            | ApiKey::AddRaftVoter
            | ApiKey::RemoveRaftVoter
            | ApiKey::CreateAcls
            | ApiKey::DeleteAcls
            | ApiKey::AlterClientQuotas
            | ApiKey::AlterUserScramCredentials
    )
}
