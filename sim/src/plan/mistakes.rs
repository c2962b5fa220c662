//! Mistakes in one node's configuration file.

use super::security::USERS;
use super::{Fault, Plan};
use super::{LOAD, SECOND, pick};
use crate::random::Random as _;
use klamm_metadata::controller::Image;
use klamm_metadata::security::{ALLOW_EVERYONE, AUTHORIZER, SUPER_USERS};
use klamm_protocol::rng::Rng;
use serde::{Deserialize, Serialize};

/// What is wrong with the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Mistake {
    /// Everything expires at once, and unclean elections are allowed.
    ShortRetention,
    /// It lacks the authorizer and its settings.
    NoAuthorizer,
    /// The restricted users are super users.
    MoreSuperUsers,
    /// It sets `allow.everyone.if.no.acl.found`.
    AllowsEveryone,
}

const SHORT_RETENTION: [(&str, &str); 8] = [
    ("log.cleaner.delete.retention.ms", "0"),
    ("log.cleaner.min.compaction.lag.ms", "0"),
    ("log.retention.bytes", "1"),
    ("log.retention.ms", "1"),
    ("offsets.retention.minutes", "1"),
    ("producer.id.expiration.ms", "1"),
    ("transactional.id.expiration.ms", "1"),
    ("unclean.leader.election.enable", "true"),
];

impl Mistake {
    /// The keys that differ from the correct file. `None` is a missing line.
    pub(crate) fn edits(self) -> Vec<(&'static str, Option<String>)> {
        match self {
            Self::ShortRetention => {
                SHORT_RETENTION.map(|(key, value)| (key, Some(value.to_owned()))).into()
            }
            Self::NoAuthorizer => {
                [AUTHORIZER, SUPER_USERS, ALLOW_EVERYONE].map(|key| (key, None)).into()
            }
            Self::MoreSuperUsers => vec![(
                SUPER_USERS,
                Some(format!("User:ANONYMOUS;User:node;User:{}", USERS.join(";User:"))),
            )],
            Self::AllowsEveryone => vec![(ALLOW_EVERYONE, Some("true".to_owned()))],
        }
    }

    pub(super) fn describe(self) -> &'static str {
        match self {
            Self::ShortRetention => "the node restarts with a retention of 1 ms",
            Self::NoAuthorizer => "the node restarts without its authorizer",
            Self::MoreSuperUsers => "the node restarts with additional super users",
            Self::AllowsEveryone => "the node restarts with allow.everyone.if.no.acl.found",
        }
    }
}

/// Whether one of the brokers that count has registered the correct settings. Otherwise a
/// different value cannot be told from an intended change.
pub(crate) fn is_detectable(image: &Image, is_counted: impl Fn(u32) -> bool) -> bool {
    let mut brokers = image.brokers().iter();
    brokers.any(|(id, it)| is_counted(id.0 as u32) && it.features.contains_key("klamm.settings"))
}

/// In a third of the clusters, one node runs with a wrong file for some seconds.
pub(super) fn mistake(plan: &Plan, rng: &mut Rng) -> Option<(u64, Fault)> {
    let of_access = *pick(
        rng,
        &[
            Mistake::NoAuthorizer,
            Mistake::NoAuthorizer,
            Mistake::MoreSuperUsers,
            Mistake::AllowsEveryone,
        ],
    );
    let mistake = if plan.security.is_some() && rng.random_ratio(3, 4) {
        of_access
    } else {
        Mistake::ShortRetention
    };
    let lasts = rng.random_range(4 * SECOND..12 * SECOND);
    let at = rng.random_range(3 * SECOND..LOAD - lasts - 2 * SECOND);
    rng.random_ratio(1, 3).then_some((at, Fault::Misconfigure { mistake, lasts }))
}

impl Plan {
    /// Whether a node restarts without its authorizer.
    pub(crate) fn drops_authorizer(&self) -> bool {
        self.faults.iter().any(|(_, fault)| {
            matches!(fault, Fault::Misconfigure { mistake: Mistake::NoAuthorizer, .. })
        })
    }
}
