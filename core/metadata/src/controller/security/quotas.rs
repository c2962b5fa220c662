//! `AlterClientQuotas` and `DescribeClientQuotas`.

use super::{Planned, check_length, invalid, within_limits};
use crate::controller::plan::outcome;
use crate::controller::{ApiError, Image, Planner, Record};
use crate::security::quota::{
    CLIENT_ID, CONNECTION_CREATION_RATE, CONSUMER_BYTE_RATE, CONTROLLER_MUTATION_RATE, Entity, IP,
    PRODUCER_BYTE_RATE, REQUEST_PERCENTAGE, USER,
};
use klamm_protocol::collections::{SortedMap, SortedSet};
use klamm_protocol::error::ErrorCode;
use klamm_protocol::wire::api::alter_client_quotas::{
    AlterClientQuotasRequest, AlterClientQuotasResponse, EntryResult, OpData,
};
use klamm_protocol::wire::api::describe_client_quotas::{
    ComponentData, DescribeClientQuotasRequest, DescribeClientQuotasResponse, EntryData, ValueData,
};
use klamm_protocol::wire::records::security::ClientQuotaRecord;
use std::net::IpAddr;

const MATCH_EXACT: i8 = 0;
const MATCH_DEFAULT: i8 = 1;
const MATCH_ANY: i8 = 2;
const KEYS: [&str; 5] = [
    PRODUCER_BYTE_RATE,
    CONSUMER_BYTE_RATE,
    REQUEST_PERCENTAGE,
    CONTROLLER_MUTATION_RATE,
    CONNECTION_CREATION_RATE,
];

impl Planner<'_> {
    /// Plans `AlterClientQuotas`. The changes to one entity are made together or not at all.
    pub fn alter_quotas(&self, request: &AlterClientQuotasRequest) -> Planned {
        let mut records = Vec::new();
        let mut results = SortedMap::new();
        for entry in &request.entries {
            let entity = Entity::of(&entry.entity);
            let mut keys = SortedSet::new();
            let result = if results.contains_key(&entity)
                || !entry.ops.iter().all(|op| keys.insert(&op.key))
            {
                let parts: Vec<_> = entity
                    .0
                    .iter()
                    .map(|(kind, name)| format!("{kind}={}", name.as_deref().unwrap_or("null")))
                    .collect();
                Err(invalid(format!(
                    "Ignoring duplicate entity ClientQuotaEntity(entries={{{}}})",
                    parts.join(", ")
                )))
            } else {
                check_entity(&entity)
                    .and_then(|()| entry.ops.iter().try_for_each(|op| check_op(&entity, op)))
            };
            // Removing an unknown key succeeds and changes nothing.
            let changes = entry.ops.iter().filter(|op| {
                result.is_ok() && !request.validate_only && KEYS.contains(&op.key.as_str())
            });
            let record = |op: &OpData| ClientQuotaRecord {
                entity: entity.parts(),
                key: op.key.clone(),
                value: op.value,
                remove: op.remove,
            };
            records.extend(changes.map(record).map(Record::ClientQuota));
            results.insert(entity, result);
        }
        let result = |(entity, result): (Entity, _)| {
            let (error_code, error_message) = outcome(result);
            EntryResult { error_code, error_message, entity: entity.parts() }
        };
        within_limits(
            self.image,
            records,
            AlterClientQuotasResponse {
                entries: results.into_iter().map(result).collect(),
                throttle_time_ms: 0,
            },
        )
    }
}

fn check_entity(Entity(parts): &Entity) -> Result<(), ApiError> {
    if parts.is_empty() {
        return Err(invalid("Invalid empty client quota entity"));
    }
    for (kind, name) in parts {
        if ![USER, CLIENT_ID, IP].contains(&kind.as_str()) {
            return Err(invalid(format!("Unhandled client quota entity type: {kind}")));
        }
        if name.as_deref() == Some("") {
            return Err(invalid(format!("Empty {kind} not supported")));
        }
        check_length(name.as_deref().unwrap_or_default())?;
    }
    match parts.get(IP) {
        Some(_) if parts.len() > 1 => Err(invalid(
            "Invalid quota entity combination, IP entity should not be combined with User or \
             ClientId",
        )),
        Some(Some(ip)) if ip.parse::<IpAddr>().is_err() => {
            Err(invalid(format!("{ip} is not a valid IP address.")))
        }
        Some(_) | None => Ok(()),
    }
}

fn check_op(entity: &Entity, OpData { key, value, remove }: &OpData) -> Result<(), ApiError> {
    let value = value.get();
    let (kind, max) = match (key.as_str(), entity.0.contains_key(IP)) {
        _ if *remove => return Ok(()),
        (PRODUCER_BYTE_RATE | CONSUMER_BYTE_RATE, false) => ("a LONG", i64::MAX as f64),
        (REQUEST_PERCENTAGE | CONTROLLER_MUTATION_RATE, false) => ("", f64::INFINITY),
        (CONNECTION_CREATION_RATE, true) => ("an INT", i32::MAX.into()),
        _ => return Err(invalid(format!("Invalid configuration key {key}"))),
    };
    if value.is_nan() || value <= 0.0 {
        Err(invalid(format!("Quota {key} must be greater than 0")))
    } else if value > max {
        Err(invalid(format!("Proposed value for {key} is too large for {kind}.")))
    } else if max.is_finite() && value.fract() > 1e-6 {
        Err(invalid(format!("{key} cannot be a fractional value.")))
    } else {
        Ok(())
    }
}

/// Handles `DescribeClientQuotas`.
pub fn describe(
    image: &Image,
    request: &DescribeClientQuotasRequest,
) -> DescribeClientQuotasResponse {
    if let Err(ApiError { code, message }) = check_filter(&request.components) {
        return DescribeClientQuotasResponse {
            error_code: code,
            error_message: message,
            entries: None,
            throttle_time_ms: 0,
        };
    }
    let matches = |Entity(parts): &Entity| {
        let has = |wanted: &ComponentData| {
            parts
                .get(&wanted.entity_type)
                .is_some_and(|name| wanted.match_type == MATCH_ANY || *name == wanted.match_name)
        };
        request.components.iter().all(has)
            && (!request.strict || parts.len() == request.components.len())
    };
    let entries = image.security().quotas().iter().filter(|(entity, _)| matches(entity)).map(
        |(entity, values)| EntryData {
            entity: entity.parts(),
            values: values
                .iter()
                .map(|(key, value)| ValueData { key: key.clone(), value: *value })
                .collect(),
        },
    );
    DescribeClientQuotasResponse { entries: Some(entries.collect()), ..Default::default() }
}

fn check_filter(components: &[ComponentData]) -> Result<(), ApiError> {
    let mut kinds = SortedSet::new();
    for ComponentData { entity_type: kind, match_type, match_name } in components {
        let why = match (*match_type, match_name) {
            _ if kind.is_empty() => "Invalid empty entity type.".to_owned(),
            _ if !kinds.insert(kind.as_str()) => {
                format!("Entity type {kind} cannot appear more than once in the filter.")
            }
            _ if ![USER, CLIENT_ID, IP].contains(&kind.as_str()) => {
                return Err(ApiError::new(
                    ErrorCode::UNSUPPORTED_VERSION,
                    format!("Unsupported entity type {kind}"),
                ));
            }
            (MATCH_EXACT, Some(_)) | (MATCH_DEFAULT | MATCH_ANY, None) => continue,
            (MATCH_EXACT, None) => {
                "Request specified MATCH_TYPE_EXACT, but set match string to null.".to_owned()
            }
            (MATCH_DEFAULT, Some(_)) => "Request specified MATCH_TYPE_DEFAULT, but also specified \
                                         a match string."
                .to_owned(),
            (MATCH_ANY, Some(_)) => "Request specified MATCH_TYPE_SPECIFIED, but also specified a \
                                     match string."
                .to_owned(),
            (other, _) => format!("Unknown match type {other}"),
        };
        return Err(invalid(why));
    }
    if kinds.contains(IP) && kinds.len() > 1 {
        let why = "IP filter component should not be used with user or clientId filter component.";
        return Err(invalid(format!("Invalid entity filter component combination. {why}")));
    }
    Ok(())
}
