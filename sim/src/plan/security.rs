//! The runs that have an authorizer, SASL and quotas, and their principals.

use super::{Plan, serialize};
use crate::random::Random as _;
use klamm_metadata::security::{ALLOW_EVERYONE, AUTHORIZER, STANDARD_AUTHORIZER, SUPER_USERS};
use klamm_protocol::rng;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// The broker listener that requires authentication.
pub(crate) const SASL_LISTENER: &str = "SASL_PLAINTEXT";
pub(crate) const SASL_PORT: u16 = 9094;
/// The lifetime of a SCRAM session.
pub(crate) const SESSION: Duration = Duration::from_secs(3);

/// The client that changes ACLs, credentials and quotas.
pub(crate) const ADMIN: u32 = 660;
/// Clients from here on log in with SCRAM, two for each of `USERS`.
pub(crate) const FIRST_USER: u32 = 661;
/// Clients from here on connect to controllers, with a certificate of one of `USERS`.
pub(crate) const FIRST_CONTROLLER_USER: u32 = 665;
const CLIENTS_END: u32 = 680;
/// The addresses of all clients, on both tiers.
pub(crate) const CLIENT_RANGE: &str = "10.0.0.0/8";
pub(crate) const USERS: [&str; 2] = ["ann", "bob"];
/// The topics that ACLs are about. They never exist, so that no other client is affected.
pub(crate) const TOPICS: [&str; 3] = ["secured-a", "secured-ab", "secured-b"];
/// The size of the batches that users send.
pub(crate) const BATCH_BYTES: usize = 74;

/// The user of a client whose permissions change.
pub(crate) fn user_of(client: u32) -> Option<&'static str> {
    (FIRST_USER..CLIENTS_END)
        .contains(&client)
        .then(|| USERS[(client - FIRST_USER) as usize % USERS.len()])
}

/// The security of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SecurityKnobs {
    /// `allow.everyone.if.no.acl.found`. The other clients are then no super users, so that all
    /// their requests are authorized too.
    pub allows_by_default: bool,
    /// The longest pause between two changes.
    #[serde(with = "serialize::ns")]
    pub think: Duration,
}

impl Plan {
    /// A topic with records that users also fetch. It gets ACLs only if the other clients are super
    /// users.
    pub(crate) fn topic_of_users(&self) -> &'static str {
        self.shared_topic().unwrap_or("t0")
    }
}

impl SecurityKnobs {
    pub(super) fn draw(seed: u64, think_ns: u64) -> Option<Self> {
        let rng = &mut rng::stream(seed, "security");
        let think = Duration::from_nanos(think_ns);
        rng.random::<bool>().then(|| Self { allows_by_default: rng.random(), think })
    }

    pub(crate) fn properties(self) -> [(&'static str, String); 3] {
        let super_users = "User:ANONYMOUS;User:node".to_owned();
        [
            (AUTHORIZER, STANDARD_AUTHORIZER.to_owned()),
            (SUPER_USERS, super_users),
            (ALLOW_EVERYONE, self.allows_by_default.to_string()),
        ]
    }
}
