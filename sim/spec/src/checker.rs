//! Checks responses against every state that the cluster can be in.
//!
//! There is one state until a response is lost. The request may then take effect at any later time, or never.

use crate::model::Model;
use crate::model::apis::{rule, throttle_time};
use crate::model::rule::{Call, Rejection, Verdict};
use klamm_core::id::CorrelationId;
use klamm_core::protocol::{Request, RequestHeader, Response, decode_request, decode_response, encode_request, encode_response};
use std::rc::Rc;

#[derive(Clone)]
struct State {
    model: Model,
    /// The requests with an unknown outcome that have not taken effect in this state.
    in_doubt: Vec<Rc<(Request, Call)>>,
}

#[derive(Clone)]
pub(crate) struct Checker {
    states: Vec<State>,
}

impl Checker {
    pub(crate) fn new(model: Model) -> Self {
        Self { states: vec![State { model, in_doubt: Vec::new() }] }
    }

    /// One of the possible states.
    pub(crate) fn model(&self) -> &Model {
        &self.states[0].model
    }

    pub(crate) fn update(&mut self, change: &dyn Fn(&mut Model)) {
        self.states.iter_mut().for_each(|state| change(&mut state.model));
    }

    /// Adds the states that a broker can reach without a request. The first state stays first.
    pub(crate) fn fork(&mut self, next: &dyn Fn(&Model) -> Option<Model>) {
        let fork = |state: &State| Some(State { model: next(&state.model)?, in_doubt: state.in_doubt.clone() });
        self.states.extend(self.states.iter().filter_map(fork).collect::<Vec<_>>());
        if self.states.len() > 2 {
            let mut seen = std::collections::BTreeSet::new();
            self.states.retain(|it| seen.insert(format!("{:?}", (Model { cluster: Rc::default(), ..it.model.clone() }, &it.in_doubt))));
        }
    }

    /// Records a request whose outcome is unknown.
    pub(crate) fn lose(&mut self, request: &Request, call: &Call) {
        let lost = Rc::new((request.clone(), *call));
        self.states.iter_mut().for_each(|state| state.in_doubt.push(lost.clone()));
    }

    /// Keeps the states that allow the response. If there are none, nothing changes.
    pub(crate) fn check(&mut self, request: &Request, call: &Call, actual: &Response) -> Verdict {
        let mut rejection = None;
        let mut states = self.states.clone();
        states.retain_mut(|state| check(&mut state.model, request, call, actual).map_err(|why| rejection = Some(why)).is_ok());
        match rejection {
            Some(why) if states.is_empty() => return Err(why),
            Some(_) | None => self.states = states,
        }
        Ok(())
    }
}

/// Applies a request to one state, and compares the response in all fields.
pub(crate) fn check(model: &mut Model, request: &Request, call: &Call, actual: &Response) -> Verdict {
    let mut expected = rule(request).expect(model, call, actual)?;
    *throttle_time(&mut expected) = if model.cluster.has_quotas { *throttle_time(&mut actual.clone()).max(&mut 0) } else { 0 };
    if expected == *actual {
        return Ok(());
    }
    let (expected, actual) = (response_in(call.version, &expected), response_in(call.version, actual));
    if expected == actual {
        return Ok(());
    }
    let (field, wanted, found) = first_difference(&expected, &actual);
    Err(Rejection::Wrong(format!("{field}: expected `{wanted}`, got `{found}`\nexpected response: {expected:?}")))
}

/// The request as a broker decodes it, without the fields that the version lacks.
pub(crate) fn request_in(version: i16, request: Request) -> Request {
    let frame = encode_request(&RequestHeader::new(request.api(), version, CorrelationId(0), None), &request);
    decode_request(frame.bytes().expect("the frame is in memory").slice(4..)).map_or(request, |(_, decoded)| decoded)
}

fn response_in(version: i16, response: &Response) -> Response {
    let frame = encode_response(CorrelationId(0), version, response).bytes().expect("the frame is in memory");
    decode_response(response.api(), version, frame.slice(4..)).expect("the codec decodes what it encodes").1
}

/// The path of the first field in which two responses differ, and its two values.
pub(crate) fn first_difference(one: &Response, other: &Response) -> (String, String, String) {
    let (one_text, other_text) = (format!("{one:#?}"), format!("{other:#?}"));
    let mut path = vec![(0, one.api().name())];
    for (left, right) in one_text.lines().zip(other_text.lines()).skip(1) {
        let indent = |line: &str| line.len() - line.trim_start().len();
        path.retain(|(outer, _)| *outer < indent(left).max(indent(right)));
        let name = left.trim_start().split_once(": ").map(|(name, _)| name).filter(|name| !name.contains('"'));
        path.extend(name.map(|name| (indent(left), name)));
        if left != right {
            let value = |line: &str| line.trim().get(name.map_or(0, |it| it.len() + 2)..).unwrap_or("").trim_end_matches(',').to_owned();
            return (path.iter().map(|(_, name)| *name).collect::<Vec<_>>().join("."), value(left), value(right));
        }
    }
    Default::default()
}
