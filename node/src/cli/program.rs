//! Finds out whether a node runs klamm or Apache Kafka, from its `ApiVersions` response.

use anyhow::Result;
use klamm_metadata::controller::features::METADATA_FEATURE;
use klamm_metadata::controller::releases::RELEASES;
use klamm_net::client::admin::Admin;
use klamm_protocol::address::Address;
use klamm_protocol::wire::api::api_versions::{ApiVersionsRequest, ApiVersionsResponse};
use std::fmt;

/// `CreateDelegationToken` and `DescribeDelegationToken`. Every listener of Kafka has one of them,
/// and klamm has neither.
const KAFKA_APIS: [i16; 2] = [38, 41];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Program {
    Klamm,
    Kafka { metadata_version: i16 },
}

impl Program {
    pub(super) async fn at(admin: &mut Admin, address: &Address) -> Result<Self> {
        Ok(Self::of(&admin.call_at(address, request(), i16::MAX).await?))
    }

    fn of(versions: &ApiVersionsResponse) -> Self {
        let newest = versions
            .supported_features
            .iter()
            .find(|it| it.name == METADATA_FEATURE)
            .map_or(0, |it| it.max_version);
        if versions.api_keys.iter().any(|api| KAFKA_APIS.contains(&api.api_key)) {
            Self::Kafka { metadata_version: newest }
        } else {
            Self::Klamm
        }
    }

    pub(super) fn is_supported(self) -> bool {
        self == Self::Klamm
            || RELEASES
                .iter()
                .any(|(_, levels)| self == Self::Kafka { metadata_version: *levels.end() })
    }
}

pub(super) fn request() -> ApiVersionsRequest {
    ApiVersionsRequest {
        client_software_name: "klamm".into(),
        client_software_version: env!("CARGO_PKG_VERSION").into(),
        ..Default::default()
    }
}

impl fmt::Display for Program {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self::Kafka { metadata_version } = *self else { return f.write_str("klamm") };
        match RELEASES.iter().find(|(_, levels)| *levels.end() >= metadata_version) {
            None => f.write_str("Kafka 4.5 or newer"),
            Some(_) if metadata_version < *RELEASES[0].1.start() => {
                f.write_str("Kafka 3.8 or older")
            }
            Some((release, _)) => write!(f, "Kafka {release}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_release_is_named_by_its_newest_metadata_version() {
        let named = [20, 21, 30, 33, 34]
            .map(|metadata_version| Program::Kafka { metadata_version })
            .map(|it| (it.to_string(), it.is_supported()));
        let expected = [
            ("Kafka 3.8 or older", false),
            ("Kafka 3.9", true),
            ("Kafka 4.3", true),
            ("Kafka 4.4", true),
            ("Kafka 4.5 or newer", false),
        ];
        assert_eq!(named, expected.map(|(name, is_supported)| (name.to_owned(), is_supported)));
    }
}
