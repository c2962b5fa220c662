//! The admin APIs of ACLs, SCRAM credentials and quotas, and the credentials of a new cluster.
//! Validation and its messages are Kafka's.

pub mod acls;
mod bootstrap;
pub mod credentials;
pub mod quotas;

pub use bootstrap::{BOOTSTRAP_FILE, Bootstrap, bootstrap_checkpoint};

use super::features::{KRAFT_FEATURE, SECURITY_RECORDS};
use super::{ApiError, Image, Record};
use crate::security::Security;
use crate::security::sasl::NAME_BYTES_MAX;
use klamm_protocol::Response;
use klamm_protocol::error::ErrorCode;
use std::collections::BTreeMap;

/// The limit on the estimated memory of all ACLs, credentials and quotas.
const TOTAL_BYTES_MAX: usize = 64 << 20;
/// The limit on the estimated memory that one request adds.
const REQUEST_BYTES_MAX: usize = 8 << 20;
/// The maximum number of records per request (Kafka's `MAX_RECORDS_PER_USER_OP`).
const RECORDS_MAX: usize = 10_000;

/// The records of a request and its response, or why all of it fails.
pub type Planned = Result<(Vec<Record>, Response), ApiError>;

/// Refuses security records while a node is registered that would stop on reading one.
pub fn check_support(image: &Image) -> Result<(), ApiError> {
    let brokers = image.brokers().iter().map(|(id, broker)| (id, &broker.features));
    let mut nodes = brokers
        .chain(image.controllers().iter().map(|(id, controller)| (id, &controller.features)));
    // Kafka announces `kraft.version`, and klamm 0.1.0 does not. The registrations of Kafka's
    // former controllers stay until they are unregistered.
    let can_read = |features: &BTreeMap<String, _>| {
        [SECURITY_RECORDS.0, KRAFT_FEATURE].iter().any(|name| features.contains_key(*name))
    };
    let Some((id, _)) = nodes.find(|(_, features)| !can_read(features)) else { return Ok(()) };
    let why = format!(
        "Node {id} runs a version of klamm without ACLs, SCRAM credentials and quotas. Upgrade or \
         unregister it first."
    );
    Err(ApiError::new(ErrorCode::UNSUPPORTED_VERSION, why))
}

/// Applies the limits on size to a plan.
fn within_limits(image: &Image, records: Vec<Record>, response: impl Into<Response>) -> Planned {
    let bytes: usize = records.iter().map(Security::bytes_of).sum();
    let why = if records.len() > RECORDS_MAX || bytes > REQUEST_BYTES_MAX {
        format!(
            "One request can make at most {RECORDS_MAX} changes, of {REQUEST_BYTES_MAX} bytes \
             together."
        )
    } else if bytes > 0 && image.security().bytes() + bytes > TOTAL_BYTES_MAX {
        format!(
            "ACLs, SCRAM credentials and quotas would exceed {TOTAL_BYTES_MAX} bytes. Delete \
             those that are no longer needed."
        )
    } else {
        return Ok((records, response.into()));
    };
    Err(ApiError::new(ErrorCode::POLICY_VIOLATION, why))
}

fn check_length(name: &str) -> Result<(), ApiError> {
    if name.len() > NAME_BYTES_MAX {
        Err(invalid(format!("A name can have at most {NAME_BYTES_MAX} bytes.")))
    } else {
        Ok(())
    }
}

fn invalid(message: impl Into<String>) -> ApiError {
    ApiError::new(ErrorCode::INVALID_REQUEST, message)
}

#[cfg(test)]
mod tests {
    use super::*;
    use klamm_protocol::wire::records::metadata::{ControllerFeature, RegisterControllerRecord};

    #[test]
    fn only_a_node_of_the_first_release_blocks_security_records() {
        for (feature, is_supported) in
            [("metadata.version", false), (KRAFT_FEATURE, true), (SECURITY_RECORDS.0, true)]
        {
            let features =
                vec![ControllerFeature { name: feature.to_owned(), ..Default::default() }];
            let mut image = Image::default();
            image
                .replay(&Record::RegisterController(RegisterControllerRecord {
                    features,
                    ..Default::default()
                }))
                .unwrap();
            assert_eq!(check_support(&image).is_ok(), is_supported, "{feature}");
        }
    }
}
