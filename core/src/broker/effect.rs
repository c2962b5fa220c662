//! What the broker asks its driver to do.
//!
//! No effect depends on the completion of another: the broker holds a dependent effect back until
//! the `Stored` input arrives. A driver may therefore start each effect as soon as it is polled, in
//! order per connection and per log.
//!
//! Within one input, the effects that prepare the driver for the others come first: `Security`,
//! then `SetLogLevel`, then `CheckRecords` and `ProduceDecided`.

use super::io::{Halt, Lane, Level, Peer};
use super::record_check::RecordCheck;
use klamm_log::remote::RemoteOp;
use klamm_log::store::StoreOp;
use klamm_metadata::security::acl::{Operation, ResourceType};
use klamm_metadata::security::{Identity, Secret};
use klamm_protocol::id::ListenerId;
use klamm_protocol::id::{CallId, ConnId, CorrelationId, Ticket};
use klamm_protocol::{ApiKey, Request, Response};
use std::collections::BTreeMap;
use std::net::IpAddr;

/// An action that the driver performs for the broker.
#[derive(Clone, Debug)]
pub enum Effect {
    /// Sends a response. The responses of a connection are emitted in request order.
    Reply {
        /// The connection.
        conn: ConnId,
        /// The correlation id of the request.
        correlation: CorrelationId,
        /// The API version of the request.
        version: i16,
        /// The response. It may contain file regions.
        body: Response,
    },
    /// A request without a response (acks=0) is complete and no longer counts as in flight.
    Done {
        /// The connection.
        conn: ConnId,
        /// The correlation id of the request.
        correlation: CorrelationId,
    },
    /// Stops reading from a connection.
    Mute {
        /// The connection.
        conn: ConnId,
    },
    /// Resumes reading from a connection.
    Unmute {
        /// The connection.
        conn: ConnId,
    },
    /// Sends a request to another node. The core handles the timeout. Calls to one peer are
    /// delivered and completed in order.
    Call {
        /// Identifies the call in `Input::Answer`.
        call: CallId,
        /// The target node, and which connection to it to use.
        to: Peer,
        /// The API version: the highest in `ApiKey::versions`, unless the peer is known to be
        /// older.
        version: i16,
        /// The request body.
        body: Request,
    },
    /// Abandons a call by closing its connection. Other calls in flight on that connection fail as
    /// lost.
    HangUp {
        /// The call.
        call: CallId,
    },
    /// Submits an operation to the store.
    Store {
        /// Identifies the operation in `Input::Stored`.
        ticket: Ticket,
        /// The operation.
        op: StoreOp,
    },
    /// Closes a connection.
    Close {
        /// The connection.
        conn: ConnId,
        /// The reason, for logging.
        why: &'static str,
    },
    /// Writes a log line.
    Note {
        /// The severity.
        level: Level,
        /// The message.
        text: String,
    },
    /// Stops the process immediately.
    Halt {
        /// The reason.
        why: Halt,
    },
    /// Performs an operation on the bucket. It is emitted only with
    /// [`Config::has_bucket`](super::Config::has_bucket).
    Remote {
        /// Identifies the operation in `Input::Remote`.
        ticket: Ticket,
        /// The operation.
        op: RemoteOp,
    },
    /// An event about authentication or authorization.
    Security(SecurityEvent),
    /// Changes the log level of the process, as a client has requested.
    SetLogLevel {
        /// `TRACE`, `DEBUG`, `INFO`, `WARN`, `ERROR` or `FATAL`.
        level: &'static str,
    },
    /// Runs `check`, and returns it as [`Input::RecordsChecked`](super::Input::RecordsChecked). A
    /// connection has at most one check outstanding.
    CheckRecords {
        /// The connection whose request waits for it.
        conn: ConnId,
        /// What to run.
        check: Box<RecordCheck>,
    },
    /// The oldest queued produce request of a connection was handled. This precedes all appends of
    /// the same input, which include those of the request. It is emitted only for requests whose
    /// batches come from [`ProduceBatches::take`](super::ProduceBatches::take).
    ProduceDecided {
        /// The connection.
        conn: ConnId,
    },
}

impl Effect {
    /// Queued effects are polled in ascending rank, and within a rank in the order of emission.
    pub(super) fn rank(&self) -> u8 {
        match self {
            Self::Security(_) => 0,
            Self::SetLogLevel { .. } => 1,
            Self::CheckRecords { .. } | Self::ProduceDecided { .. } => 2,
            Self::Reply { .. }
            | Self::Done { .. }
            | Self::Mute { .. }
            | Self::Unmute { .. }
            | Self::Call { .. }
            | Self::HangUp { .. }
            | Self::Store { .. }
            | Self::Close { .. }
            | Self::Note { .. }
            | Self::Halt { .. }
            | Self::Remote { .. } => 3,
        }
    }
}

/// Whether a call goes to a controller listener. Other calls go to the inter-broker listener, whose
/// security protocol may differ.
#[must_use]
pub fn is_for_controller(lane: Lane, api: ApiKey) -> bool {
    match lane {
        Lane::Quorum | Lane::Metadata => true,
        Lane::Replica | Lane::DeadLetters => false,
        // Brokers get the requests of transactions, share groups and cleaners, and the
        // controller's probes.
        Lane::Control | Lane::Forward => {
            !api.is_share_state()
                && !matches!(
                    api,
                    ApiKey::AddPartitionsToTxn
                        | ApiKey::WriteTxnMarkers
                        | ApiKey::ListOffsets
                        | ApiKey::DescribeCompaction
                        | ApiKey::ResumeDeadLetters
                        | ApiKey::ApiVersions
                )
        }
    }
}

/// The content of [`Effect::Security`].
#[derive(Clone, Debug)]
pub enum SecurityEvent {
    /// A connection has completed a SASL exchange. This precedes the effect with the last response.
    Authenticated {
        /// The connection.
        conn: ConnId,
    },
    /// Verify an OAuth token, and pass the outcome as
    /// [`Input::TokenVerified`](crate::broker::Input::TokenVerified).
    VerifyToken {
        /// The connection, which waits for the outcome.
        conn: ConnId,
        /// The listener whose settings apply.
        listener: ListenerId,
        /// The token.
        token: Secret,
    },
    /// For the audit log: an operation was denied.
    Denied {
        /// Who sent the request.
        identity: Identity,
        /// The request's API.
        api: &'static str,
        /// The operation.
        operation: Operation,
        /// The kind of resource.
        resource: ResourceType,
        /// Its name, as the client sent it.
        name: String,
    },
    /// For the audit log: a SASL exchange failed.
    LoginFailed {
        /// The client's address.
        ip: IpAddr,
        /// The listener's name.
        listener: String,
        /// The mechanism, as the client sent it.
        mechanism: String,
        /// The user name that the client sent, if it got that far.
        user: Option<String>,
        /// The cause.
        reason: String,
    },
    /// For the audit log: this many events were left out because of its rate limit.
    Suppressed {
        /// The number of events.
        count: u64,
    },
    /// Validate a change of this node's dynamic configs, and pass the outcome as
    /// [`Input::ConfigsValidated`](crate::broker::Input::ConfigsValidated).
    ValidateConfigs {
        /// The connection, which waits for the outcome.
        conn: ConnId,
        /// All of its configs that would then [affect
        /// access](klamm_config::security::affects_access).
        configs: BTreeMap<String, Secret>,
    },
}
