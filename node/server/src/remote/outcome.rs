//! Decides what the responses of an object store mean, and tests that it supports create-if-absent.
//!
//! The caller performs each request, so the simulator runs the same decisions.

use bytes::Bytes;
use klamm_log::remote::{RemoteFault, RemoteOp, RemoteOutcome, RemoteReply};
use klamm_protocol::{guard, probe};
use tokio::sync::OnceCell;

/// The object that a node creates at the top of its bucket. It also keeps the removal of empty
/// folders from reaching the root.
pub const MARKER: &str = "klamm-bucket";
/// These codes come with the same status as a missing object.
pub(super) const MISSING_BUCKET: [&str; 2] = ["NoSuchBucket", "ContainerNotFound"];
/// These codes come with the status 409, as an existing object can, but say nothing about it.
const CONFLICTS: [&str; 4] = [
    "ConditionalRequestConflict",
    "OperationAborted",
    "ContainerBeingDeleted",
    "ContainerDisabled",
];

/// The status of a failed request, as far as the store's library distinguishes it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Status {
    /// 404
    NotFound,
    /// 409, or 412 for an exclusive write.
    Conflict,
    /// 403
    Denied,
    /// Any other status, or no response.
    Other,
}

/// A failed request.
pub struct Failure {
    /// The status of the response.
    pub status: Status,
    /// A text that includes the body of the response. It may hold secrets.
    pub response: String,
    /// One line without secrets.
    pub description: String,
}

/// The result of a request to the store.
pub type Response = Result<RemoteReply, Failure>;

impl Failure {
    /// Whether the bucket is there, but not the object.
    pub(super) fn is_missing_object(&self) -> bool {
        self.status == Status::NotFound
            && !guard!(NoBucketAsNoObject, self.has_code_in(&MISSING_BUCKET))
    }

    fn is_existing_object(&self) -> bool {
        self.status == Status::Conflict && !self.has_code_in(&CONFLICTS)
    }

    fn has_code_in(&self, codes: &[&str]) -> bool {
        let element = self.response.split_once("<Code>");
        let code = element.and_then(|(_, rest)| rest.split_once("</Code>"));
        code.is_some_and(|(code, _)| codes.contains(&code))
    }
}

/// Turns the responses of one store into the outcomes of operations.
#[derive(Debug, Default)]
pub struct Classifier {
    /// Set once the store has rejected an exclusive write to an existing object.
    verified: OnceCell<()>,
}

impl Classifier {
    /// Performs an operation. `send` makes one request to the store.
    pub async fn perform<F: Future<Output = Response>>(
        &self,
        op: RemoteOp,
        send: &impl Fn(RemoteOp) -> F,
    ) -> RemoteOutcome {
        if matches!(op, RemoteOp::Put { is_exclusive: true, .. }) {
            self.verify(send).await?;
        }
        classify(op, send).await
    }

    /// A store that ignores the condition would let a deposed leader overwrite a manifest.
    pub(super) async fn verify<F: Future<Output = Response>>(
        &self,
        send: &impl Fn(RemoteOp) -> F,
    ) -> Result<(), RemoteFault> {
        self.verified.get_or_try_init(|| test_create_if_absent(send)).await.copied()
    }
}

async fn test_create_if_absent<F: Future<Output = Response>>(
    send: &impl Fn(RemoteOp) -> F,
) -> Result<(), RemoteFault> {
    // Some stores answer a write to a missing bucket as if access were denied.
    classify(RemoteOp::List { dir: String::new() }, send).await?;
    // The first write succeeds in a new bucket.
    for _ in 0..2 {
        let content = vec![Bytes::from_static(b"This bucket holds the tiered storage of klamm.\n")];
        let put = RemoteOp::Put { key: MARKER.to_owned(), content, is_exclusive: true };
        match classify(put, send).await {
            Ok(_) => {}
            Err(RemoteFault::Exists) => return Ok(()),
            Err(fault) => return Err(fault),
        }
    }
    probe!("bucket client: the store ignores create-if-absent");
    Err(RemoteFault::Failed(
        "the store ignores create-if-absent (If-None-Match), which tiered storage needs".to_owned(),
    ))
}

async fn classify<F: Future<Output = Response>>(
    op: RemoteOp,
    send: &impl Fn(RemoteOp) -> F,
) -> RemoteOutcome {
    let source = match &op {
        RemoteOp::Get { key }
        | RemoteOp::GetRanges { key, .. }
        | RemoteOp::Inspect { key, .. }
        | RemoteOp::Copy { from: key, .. } => Some(key.clone()),
        RemoteOp::Put { .. }
        | RemoteOp::List { .. }
        | RemoteOp::Delete { .. }
        | RemoteOp::DeleteAll { .. }
        | RemoteOp::FindTime { .. } => None,
    };
    let may_exist = matches!(op, RemoteOp::Put { is_exclusive: true, .. });
    let failure = match send(op).await {
        Ok(reply) => return Ok(reply),
        Err(failure) => failure,
    };
    Err(match source {
        Some(key) if is_missing(&key, &failure, send).await => RemoteFault::NotFound,
        None if may_exist && failure.is_existing_object() => RemoteFault::Exists,
        Some(_) | None => RemoteFault::Failed(failure.description),
    })
}

/// Some stores deny access to a missing object if the permission to list is limited to a prefix. A
/// listing then decides.
async fn is_missing<F: Future<Output = Response>>(
    key: &str,
    failure: &Failure,
    send: &impl Fn(RemoteOp) -> F,
) -> bool {
    if failure.status != Status::Denied {
        return failure.is_missing_object();
    }
    probe!("bucket client: lists a folder after a denied read");
    let (dir, name) = key.rsplit_once('/').unwrap_or(("", key));
    let listing = send(RemoteOp::List { dir: dir.to_owned() }).await;
    listing.is_ok_and(|reply| reply.into_names().iter().all(|listed| listed != name))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The fault of `op` in a store that fails every request in the same way.
    async fn fault(op: RemoteOp, status: Status, code: &str) -> RemoteFault {
        let send = |_| async {
            let response = format!("<Error><Code>{code}</Code></Error>");
            Err(Failure { status, response, description: code.to_owned() })
        };
        classify(op, &send).await.unwrap_err()
    }

    #[tokio::test]
    async fn a_missing_bucket_is_not_a_missing_object() {
        let get = || RemoteOp::Get { key: "a".to_owned() };
        for code in ["NoSuchKey", "BlobNotFound"] {
            assert_eq!(fault(get(), Status::NotFound, code).await, RemoteFault::NotFound);
        }
        for code in ["NoSuchBucket", "ContainerNotFound"] {
            let failed = RemoteFault::Failed(code.to_owned());
            assert_eq!(fault(get(), Status::NotFound, code).await, failed);
        }
    }

    #[tokio::test]
    async fn a_conflicting_request_is_not_an_existing_object() {
        let put = || RemoteOp::Put { key: "a".to_owned(), content: Vec::new(), is_exclusive: true };
        for code in ["PreconditionFailed", "BlobAlreadyExists"] {
            assert_eq!(fault(put(), Status::Conflict, code).await, RemoteFault::Exists);
        }
        for code in ["ConditionalRequestConflict", "ContainerBeingDeleted"] {
            let failed = RemoteFault::Failed(code.to_owned());
            assert_eq!(fault(put(), Status::Conflict, code).await, failed);
        }
    }
}
