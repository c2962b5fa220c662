//! Responds as an object store does, and checks what the node's client concludes from that.

use super::Objects;
use crate::random::Random as _;
use klamm_log::remote::{RemoteFault, RemoteOp, RemoteOutcome, RemoteReply};
use klamm_protocol::rng::{self, Rng};
use klamm_server::remote::outcome::{Classifier, Failure, MARKER, Response, Status};
use rand::seq::IndexedRandom as _;
use std::cell::Cell;
use std::future::ready;
use std::pin::pin;
use std::task::{Context, Poll, Waker};

/// A status and an error code.
type Error = (Status, &'static str);

const DENIED: Error = (Status::Denied, "AccessDenied");
const MISSING: [Error; 3] =
    [(Status::NotFound, "NoSuchKey"), (Status::NotFound, "BlobNotFound"), DENIED];
const EXISTS: [Error; 2] =
    [(Status::Conflict, "PreconditionFailed"), (Status::Conflict, "BlobAlreadyExists")];
const REFUSALS: [Error; 6] = [
    (Status::Other, "SlowDown"),
    (Status::NotFound, "NoSuchBucket"),
    (Status::NotFound, "ContainerNotFound"),
    (Status::Conflict, "ConditionalRequestConflict"),
    (Status::Conflict, "ContainerBeingDeleted"),
    DENIED,
];
const TIMED_OUT: Error = (Status::Other, "RequestTimeout");

#[derive(Debug)]
pub(super) struct Responses {
    rng: Rng,
    has_marker: Cell<bool>,
}

fn fail((status, code): Error) -> Response {
    let response = format!("<Error><Code>{code}</Code></Error>");
    Err(Failure { status, response, description: code.to_owned() })
}

impl Responses {
    pub(super) fn new(seed: u64) -> Self {
        Self { rng: rng::stream(seed, "bucket responses"), has_marker: Cell::new(false) }
    }

    /// The outcome of `op` for a new client. `effect` is `None` if it was refused or has timed out.
    /// The client's other requests take no time.
    pub(super) fn outcome(
        &mut self,
        op: &RemoteOp,
        effect: Option<&RemoteOutcome>,
        is_refused: bool,
        objects: &Objects,
    ) -> RemoteOutcome {
        let errors: &[Error] = match effect {
            Some(Err(RemoteFault::NotFound)) => &MISSING,
            Some(Err(RemoteFault::Exists)) => &EXISTS,
            // A search for a time makes no request.
            Some(Err(fault @ RemoteFault::Failed(_))) => return Err(fault.clone()),
            None if is_refused => &REFUSALS,
            Some(Ok(_)) | None => &[TIMED_OUT],
        };
        let error = *errors.choose(&mut self.rng).expect("it is not empty");
        let [refuses_listings, refuses_marker, ignores_condition] =
            [(); 3].map(|()| is_refused && self.rng.random_ratio(1, 3));
        let (is_verified, has_listed) = (Cell::new(false), Cell::new(false));
        #[expect(clippy::wildcard_enum_match_arm, reason = "all other requests fail")]
        let respond = |request: RemoteOp| match &request {
            _ if request == *op => {
                let is_exclusive = matches!(op, RemoteOp::Put { is_exclusive: true, .. });
                assert!(
                    is_verified.get() || !is_exclusive,
                    "bucket: create-if-absent is not tested"
                );
                effect.and_then(|it| it.clone().ok()).map_or_else(|| fail(error), Ok)
            }
            RemoteOp::List { dir } if !refuses_listings => {
                has_listed.set(true);
                Ok(if dir.is_empty() { RemoteReply::Names(Vec::new()) } else { objects.list(dir) })
            }
            RemoteOp::Put { key, is_exclusive, .. } if key == MARKER && !refuses_marker => {
                is_verified
                    .set(self.has_marker.replace(true) && *is_exclusive && !ignores_condition);
                if is_verified.get() { fail(EXISTS[0]) } else { Ok(RemoteReply::Done) }
            }
            _ => fail(error),
        };
        let (classifier, send) = (Classifier::default(), |request| ready(respond(request)));
        let performed = pin!(classifier.perform(op.clone(), &send));
        let Poll::Ready(outcome) = performed.poll(&mut Context::from_waker(Waker::noop())) else {
            unreachable!("every response is ready")
        };
        let exists = source(op).filter(|_| has_listed.get()).map(|key| objects.get(key).is_some());
        let is_true = match (&outcome, exists) {
            (Err(RemoteFault::NotFound), Some(exists)) => !exists,
            (Err(RemoteFault::Failed(_)), _) => effect.is_none() || exists == Some(true),
            _ => effect == Some(&outcome),
        };
        assert!(is_true, "bucket: the client misreads a response [{error:?}: {:?}]", outcome.err());
        outcome
    }
}

/// The object that an operation reads.
fn source(op: &RemoteOp) -> Option<&str> {
    use RemoteOp::{Copy, Get, GetRanges, Inspect};
    let (Get { key } | GetRanges { key, .. } | Inspect { key, .. } | Copy { from: key, .. }) = op
    else {
        return None;
    };
    Some(key)
}
