//! The administration of quotas for users and client ids. None of them applies to the sequence's
//! own client.

use super::{Checked, code, distinct};
use crate::model::Model;
use crate::model::rule::{Call, Expected, Rule, check, entry, message, order_like};
use klamm_protocol::error::ErrorCode;
use klamm_protocol::wire::api::alter_client_quotas::*;
use klamm_protocol::wire::api::describe_client_quotas::{
    self as describe, ComponentData, DescribeClientQuotasRequest, ValueData,
};
use klamm_protocol::wire::value::Float64;
use std::collections::BTreeMap;

/// The name for each entity type, or `None` for the default.
type Entity = BTreeMap<String, Option<String>>;
pub(super) type Quotas = BTreeMap<Entity, BTreeMap<String, Float64>>;

const EXACT: i8 = 0;
const DEFAULT: i8 = 1;
const SPECIFIED: i8 = 2;

fn entity(parts: &[EntityData]) -> Entity {
    parts.iter().map(|it| (it.entity_type.clone(), it.entity_name.clone())).collect()
}

fn parts(entity: Entity, shown: &[EntityData]) -> Vec<EntityData> {
    let mut parts: Vec<_> = entity
        .into_iter()
        .map(|(entity_type, entity_name)| EntityData { entity_type, entity_name })
        .collect();
    order_like(&mut parts, shown, Clone::clone);
    parts
}

fn is_valid(change: &EntryData) -> bool {
    let is_valid_part = |it: &EntityData| {
        ["user", "client-id"].contains(&&*it.entity_type) && it.entity_name.as_deref() != Some("")
    };
    let is_valid_value = |key: &str, value: f64| match key {
        "producer_byte_rate" | "consumer_byte_rate" => {
            value > 0.0 && value <= i64::MAX as f64 && value.fract() <= 1e-6
        }
        "request_percentage" | "controller_mutation_rate" => value > 0.0,
        _ => false,
    };
    !change.entity.is_empty()
        && change.entity.iter().all(is_valid_part)
        && distinct(&change.ops, |it| &it.key).iter().all(|(it, is_unique)| {
            *is_unique && (it.remove || is_valid_value(&it.key, it.value.get()))
        })
}

impl Rule for AlterClientQuotasRequest {
    fn expect(&self, model: &mut Model, _: &Call, actual: &Self::Response) -> Expected<Self> {
        let mut entries = Vec::new();
        for (change, is_unique) in distinct(&self.entries, |it| entity(&it.entity)) {
            let key = entity(&change.entity);
            // Kafka applies the first entry of a repeated entity, although it reports an error.
            if is_valid(change) && !self.validate_only {
                let values = model.admin.quotas.entry(key.clone()).or_default();
                for op in &change.ops {
                    _ = if op.remove {
                        values.remove(&op.key)
                    } else {
                        values.insert(op.key.clone(), op.value)
                    };
                }
            }
            let shown = entry(&actual.entries, |it| entity(&it.entity) == key);
            let error_code =
                code(&check(is_unique && is_valid(change), ErrorCode::INVALID_REQUEST));
            let error_message = message(error_code, &shown.error_message);
            entries.push(EntryResult {
                error_code,
                error_message,
                entity: parts(key, &shown.entity),
            });
        }
        model.admin.quotas.retain(|_, values| !values.is_empty());
        order_like(&mut entries, &actual.entries, |it| entity(&it.entity));
        Ok(AlterClientQuotasResponse { entries, ..Default::default() })
    }
}

fn check_filter(components: &[ComponentData]) -> Checked {
    for (position, it) in components.iter().enumerate() {
        let is_repeated =
            components[..position].iter().any(|earlier| earlier.entity_type == it.entity_type);
        check(!it.entity_type.is_empty() && !is_repeated, ErrorCode::INVALID_REQUEST)?;
        check(
            ["user", "client-id", "ip"].contains(&&*it.entity_type),
            ErrorCode::UNSUPPORTED_VERSION,
        )?;
        check(
            matches!(
                (it.match_type, &it.match_name),
                (EXACT, Some(_)) | (DEFAULT | SPECIFIED, None)
            ),
            ErrorCode::INVALID_REQUEST,
        )?;
    }
    check(
        components.len() == 1 || components.iter().all(|it| it.entity_type != "ip"),
        ErrorCode::INVALID_REQUEST,
    )
}

impl Rule for DescribeClientQuotasRequest {
    fn expect(&self, model: &mut Model, _: &Call, actual: &Self::Response) -> Expected<Self> {
        let matches = |key: &Entity| {
            let has = |it: &ComponentData| {
                key.get(&it.entity_type)
                    .is_some_and(|name| it.match_type == SPECIFIED || *name == it.match_name)
            };
            self.components.iter().all(has) && (!self.strict || key.len() == self.components.len())
        };
        let is_foreign_match =
            |key: Entity| matches(&key) && !key.values().flatten().any(|name| model.owns(name));
        let shown = actual.entries.as_deref().unwrap_or_default();
        let mut entries: Vec<_> =
            shown.iter().filter(|it| is_foreign_match(entity(&it.entity))).cloned().collect();
        for (key, values) in model.admin.quotas.iter().filter(|(key, _)| matches(key)) {
            let shown = entry(shown, |it| entity(&it.entity) == *key);
            let mut values: Vec<_> = values
                .iter()
                .map(|(key, value)| ValueData { key: key.clone(), value: *value })
                .collect();
            order_like(&mut values, &shown.values, |it| it.key.clone());
            entries.push(describe::EntryData { entity: parts(key.clone(), &shown.entity), values });
        }
        order_like(&mut entries, shown, |it| entity(&it.entity));
        let error_code = code(&check_filter(&self.components));
        let error_message = message(error_code, &actual.error_message);
        let entries = error_code.is_none().then_some(entries);
        Ok(describe::DescribeClientQuotasResponse {
            error_code,
            error_message,
            entries,
            ..Default::default()
        })
    }
}
