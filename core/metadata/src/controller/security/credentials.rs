//! `AlterUserScramCredentials` and `DescribeUserScramCredentials`.

use super::{Planned, check_length, within_limits};
use crate::controller::plan::outcome;
use crate::controller::{ApiError, Image, Planner, Record};
use crate::security::Secret;
use crate::security::scram::{Credential, ITERATIONS, Scram};
use klamm_protocol::collections::SortedMap;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::wire::api::alter_user_scram_credentials::{
    AlterUserScramCredentialsRequest, AlterUserScramCredentialsResponse,
    AlterUserScramCredentialsResult, ScramCredentialDeletion, ScramCredentialUpsertion,
};
use klamm_protocol::wire::api::describe_user_scram_credentials::{
    CredentialInfo, DescribeUserScramCredentialsRequest, DescribeUserScramCredentialsResponse,
    DescribeUserScramCredentialsResult,
};
use klamm_protocol::wire::records::security::RemoveUserScramCredentialRecord;

/// The longest salt or salted password.
const SECRET_BYTES_MAX: usize = 1024;

impl Planner<'_> {
    /// Plans `AlterUserScramCredentials`. A request can make one change for each user.
    pub fn alter_credentials(&self, request: &AlterUserScramCredentialsRequest) -> Planned {
        let deletions =
            request.deletions.iter().map(|deletion| (&deletion.name, delete(self.image, deletion)));
        let mut changes = SortedMap::<&String, Result<Record, ApiError>>::new();
        for (user, change) in deletions
            .chain(request.upsertions.iter().map(|upsertion| (&upsertion.name, upsert(upsertion))))
        {
            let twice = || {
                ApiError::new(
                    ErrorCode::DUPLICATE_RESOURCE,
                    "A user credential cannot be altered twice in the same request",
                )
            };
            let earlier = changes.remove(user);
            changes.insert(user, earlier.map_or(change, |earlier| earlier.and(Err(twice()))));
        }
        let mut records = Vec::new();
        let mut results = Vec::new();
        for (user, change) in changes {
            let (error_code, error_message) = outcome(change.map(|record| records.push(record)));
            results.push(AlterUserScramCredentialsResult {
                user: user.clone(),
                error_code,
                error_message,
            });
        }
        within_limits(
            self.image,
            records,
            AlterUserScramCredentialsResponse { results, throttle_time_ms: 0 },
        )
    }
}

fn mechanism(user: &str, code: i8) -> Result<Scram, ApiError> {
    if user.is_empty() {
        return Err(unacceptable("Username must not be empty"));
    }
    check_length(user)?;
    Scram::of_code(code).ok_or_else(|| {
        ApiError::new(ErrorCode::UNSUPPORTED_SASL_MECHANISM, "Unknown SCRAM mechanism")
    })
}

fn delete(
    image: &Image,
    ScramCredentialDeletion { name, mechanism: code }: &ScramCredentialDeletion,
) -> Result<Record, ApiError> {
    if image.security().credential(name, mechanism(name, *code)?).is_none() {
        return Err(ApiError::new(
            ErrorCode::RESOURCE_NOT_FOUND,
            "Attempt to delete a user credential that does not exist",
        ));
    }
    Ok(Record::RemoveUserScramCredential(RemoveUserScramCredentialRecord {
        name: name.clone(),
        mechanism: *code,
    }))
}

fn upsert(upsertion: &ScramCredentialUpsertion) -> Result<Record, ApiError> {
    let ScramCredentialUpsertion { name, iterations, salt, salted_password, .. } = upsertion;
    let scram = mechanism(name, upsertion.mechanism)?;
    if !ITERATIONS.contains(iterations) {
        return Err(unacceptable(if iterations < ITERATIONS.start() {
            "Too few iterations"
        } else {
            "Too many iterations"
        }));
    }
    if salted_password.is_empty() || salt.len().max(salted_password.len()) > SECRET_BYTES_MAX {
        return Err(unacceptable("The salted password is empty, or it or the salt is too long"));
    }
    Ok(Record::UserScramCredential(
        Credential::new(scram, &Secret::new(&salted_password[..]), salt, *iterations).record(name),
    ))
}

fn unacceptable(message: &str) -> ApiError {
    ApiError::new(ErrorCode::UNACCEPTABLE_CREDENTIAL, message)
}

/// Handles `DescribeUserScramCredentials`.
pub fn describe(
    image: &Image,
    request: &DescribeUserScramCredentialsRequest,
) -> DescribeUserScramCredentialsResponse {
    let security = image.security();
    let mut mentions = SortedMap::<&str, usize>::new();
    for user in request.users.iter().flatten() {
        *mentions.entry(&user.name).or_default() += 1;
    }
    if mentions.is_empty() {
        mentions.extend(security.credentials().map(|(user, _)| (user, 1)));
    }
    let result = |(user, mentions): (&str, usize)| {
        let info = |credential: &Credential| CredentialInfo {
            mechanism: credential.scram().code(),
            iterations: credential.iterations(),
        };
        let credential_infos: Vec<_> = Scram::ALL
            .into_iter()
            .filter_map(|scram| security.credential(user, scram))
            .map(info)
            .collect();
        let (error_code, why) = if mentions > 1 {
            (
                ErrorCode::DUPLICATE_RESOURCE,
                "Cannot describe SCRAM credentials for the same user twice in a single request",
            )
        } else if credential_infos.is_empty() {
            (
                ErrorCode::RESOURCE_NOT_FOUND,
                "Attempt to describe a user credential that does not exist",
            )
        } else {
            return DescribeUserScramCredentialsResult {
                user: user.to_owned(),
                credential_infos,
                ..Default::default()
            };
        };
        DescribeUserScramCredentialsResult {
            user: user.to_owned(),
            error_code,
            error_message: Some(format!("{why}: {user}")),
            ..Default::default()
        }
    };
    DescribeUserScramCredentialsResponse {
        results: mentions.into_iter().map(result).collect(),
        ..Default::default()
    }
}
