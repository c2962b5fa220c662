//! Checks responses against every state that the cluster can be in. There is one state until a
//! response is lost.

use crate::model::Model;
use crate::model::apis::{rule, throttle_time};
use crate::model::rule::{Call, Rejection, Verdict};
use bytes::Bytes;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::CorrelationId;
use klamm_protocol::{
    Request, RequestHeader, Response, decode_request, decode_response, encode_request,
    encode_response,
};
use std::collections::BTreeSet;

#[derive(Clone)]
pub(crate) struct Checker {
    states: Vec<Model>,
}

impl Checker {
    pub(crate) fn new(model: Model) -> Self {
        Self { states: vec![model] }
    }

    /// One of the possible states.
    pub(crate) fn model(&self) -> &Model {
        &self.states[0]
    }

    pub(crate) fn update(&mut self, change: &dyn Fn(&mut Model)) {
        self.states.iter_mut().for_each(change);
    }

    /// Adds the states in which a request with an unknown outcome took effect. Returns the number
    /// of states.
    pub(crate) fn lose(&mut self, request: &Request, call: &Call) -> usize {
        self.states =
            self.states.iter().flat_map(|state| rule(request).outcomes(state, call)).collect();
        self.deduplicate();
        self.states.len()
    }

    /// Adds the states that a change which may happen at any time leads to.
    pub(crate) fn fork(&mut self, change: &dyn Fn(&Model) -> Option<Model>) {
        self.states.extend(Vec::from_iter(self.states.iter().filter_map(change)));
        self.deduplicate();
    }

    fn deduplicate(&mut self) {
        if self.states.len() > 1 {
            let mut seen = BTreeSet::new();
            self.states.retain(|state| {
                seen.insert(format!("{:?}", Model { cluster: Default::default(), ..state.clone() }))
            });
        }
    }

    /// Keeps the states that allow the response. If there are none, or if it is transient in one,
    /// nothing changes.
    pub(crate) fn check(&mut self, request: &Request, call: &Call, actual: &Response) -> Verdict {
        let (mut allowed, mut verdict) = (Vec::new(), Ok(()));
        for mut state in self.states.clone() {
            match check(&mut state, request, call, actual) {
                Ok(()) => allowed.push(state),
                Err(Rejection::Transient(cause)) => return Err(Rejection::Transient(cause)),
                Err(wrong) => verdict = verdict.and(Err(wrong)),
            }
        }
        if allowed.is_empty() {
            return verdict;
        }
        self.states = allowed;
        Ok(())
    }
}

/// Applies a request to one state, and compares the response in all fields.
fn check(model: &mut Model, request: &Request, call: &Call, actual: &Response) -> Verdict {
    let mut expected = rule(request).expect(model, call, actual)?;
    *throttle_time(&mut expected) =
        if model.cluster.has_quotas { *throttle_time(&mut actual.clone()).max(&mut 0) } else { 0 };
    if expected == *actual {
        return Ok(());
    }
    let expected = response_in(call.version, &expected);
    let actual = response_in(call.version, actual);
    if expected == actual {
        return Ok(());
    }
    let (field, wanted, found) = first_difference(&expected, &actual);
    Err(Rejection::Wrong(format!(
        "{field}: expected `{wanted}`, got `{found}`\nexpected response: {expected:?}"
    )))
}

/// The request as a broker decodes it, without the fields that the version lacks.
pub(crate) fn request_in(version: i16, request: Request) -> Request {
    let frame = encode_request(
        &RequestHeader::new(request.api(), version, CorrelationId(0), None),
        &request,
    );
    decode_request(frame.bytes().expect("the frame is in memory").slice(4..))
        .map_or(request, |(_, decoded)| decoded)
}

fn response_in(version: i16, response: &Response) -> Response {
    decode_response(response.api(), version, encoded(version, response))
        .expect("the codec decodes what it encodes")
        .1
}

pub(crate) fn encoded(version: i16, response: &Response) -> Bytes {
    encode_response(CorrelationId(0), version, response)
        .bytes()
        .expect("the frame is in memory")
        .slice(4..)
}

/// The error codes anywhere in a response.
pub(crate) fn errors(version: i16, response: &Response) -> Vec<ErrorCode> {
    encode_response(CorrelationId(0), version, response).errors
}

/// Changes each byte of a response in turn, and returns the fields in which the model accepts a
/// change.
pub(crate) fn free_fields(
    model: &Model,
    request: &Request,
    call: &Call,
    response: &Response,
) -> BTreeSet<String> {
    // A response that was retried, or that another state explained, says nothing about this one.
    if check(&mut model.clone(), request, call, response).is_err() {
        return BTreeSet::new();
    }
    // A simulated connection can deliver fields that the version lacks.
    let response = &response_in(call.version, response);
    let bytes = encoded(call.version, response);
    let accepted = |at: usize| {
        let mut changed = bytes.to_vec();
        changed[at] ^= 1;
        let changed = decode_response(response.api(), call.version, changed.into())
            .ok()
            .filter(|it| it.1 != *response)?
            .1;
        check(&mut model.clone(), request, call, &changed)
            .is_ok()
            .then(|| first_difference(response, &changed).0)
    };
    (0..bytes.len()).filter_map(accepted).collect()
}

/// The path of the first field in which two responses differ, and its two values.
fn first_difference(one: &Response, other: &Response) -> (String, String, String) {
    let one_text = format!("{one:#?}");
    let other_text = format!("{other:#?}");
    let mut path = vec![(0, one.api().name())];
    for (left, right) in one_text.lines().zip(other_text.lines()).skip(1) {
        let indent = |line: &str| line.len() - line.trim_start().len();
        path.retain(|(outer, _)| *outer < indent(left).max(indent(right)));
        let name = left
            .trim_start()
            .split_once(": ")
            .map(|(name, _)| name)
            .filter(|name| !name.contains('"'));
        path.extend(name.map(|name| (indent(left), name)));
        if left != right {
            let value = |line: &str| {
                line.trim()
                    .get(name.map_or(0, |it| it.len() + 2)..)
                    .unwrap_or("")
                    .trim_end_matches(',')
                    .to_owned()
            };
            return (
                path.iter().map(|(_, name)| *name).collect::<Vec<_>>().join("."),
                value(left),
                value(right),
            );
        }
    }
    Default::default()
}
