//! Chooses the version of each request to a peer, which may be an older release or Apache Kafka.

use klamm_net::connector::Transport;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::guard;
use klamm_protocol::wire::api::api_versions::ApiVersionsRequest;
use klamm_protocol::wire::api::vote::VoteResponse;
use klamm_protocol::{Request, Response};
use std::io;

/// The first version of `Vote` that has pre-votes. In an earlier one, the peer would cast a real
/// vote.
const PRE_VOTE: i16 = 2;

/// The newest version of each API that the peer lists.
#[derive(Debug)]
pub struct PeerVersions(SortedMap<i16, i16>);

impl PeerVersions {
    /// From each API's key and newest version.
    pub fn new(newest: impl IntoIterator<Item = (i16, i16)>) -> Self {
        Self(newest.into_iter().collect())
    }

    /// Every release supports version 0 of `ApiVersions`, also before a login.
    pub(super) async fn ask(transport: &mut impl Transport) -> io::Result<Self> {
        if let Response::ApiVersions(response) =
            transport.exchange(0, ApiVersionsRequest::default().into()).await?
            && response.error_code.is_none()
        {
            return Ok(Self::new(
                response.api_keys.iter().map(|api| (api.api_key, api.max_version)),
            ));
        }
        Err(io::Error::new(io::ErrorKind::InvalidData, "ApiVersions was rejected"))
    }

    /// Lowers the version of a request to the peer's newest. The fields that this drops are all
    /// optional, except `pre_vote`.
    ///
    /// An API that is not listed stays as it is: the core sends those only to peers that announce
    /// them in their registration.
    ///
    /// # Errors
    /// The response to a request that must not be sent.
    pub fn lower(&self, request: &Request, version: i16) -> Result<i16, Box<Response>> {
        let newest = guard!(VersionsNotNegotiated, self.0.get(&request.api().number()));
        let version = newest.map_or(version, |newest| version.min(*newest));
        let Request::Vote(vote) = request else { return Ok(version) };
        if version < PRE_VOTE
            && vote
                .topics
                .iter()
                .flat_map(|topic| &topic.partitions)
                .any(|partition| partition.pre_vote)
        {
            return Err(Box::new(
                VoteResponse { error_code: ErrorCode::UNSUPPORTED_VERSION, ..Default::default() }
                    .into(),
            ));
        }
        Ok(version)
    }
}
