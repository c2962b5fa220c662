//! Actions on quotas. Every entity has a name under the sequence's prefix, so no real client is
//! throttled.

use super::{entries, succeeded};
use crate::client::{Client, Outcome, To};
use klamm_protocol::wire::api::alter_client_quotas::*;
use klamm_protocol::wire::api::describe_client_quotas::{
    ComponentData, DescribeClientQuotasRequest,
};
use klamm_protocol::wire::value::Float64;

const KEYS: [&str; 4] =
    ["producer_byte_rate", "consumer_byte_rate", "request_percentage", "controller_mutation_rate"];

fn entity(client: &Client<'_>) -> Vec<EntityData> {
    let draw = &client.draw;
    let name = || Some(client.name(draw.mostly("q", &["q /%é"])));
    let [first, second] = draw.pick(&[["user", "client-id"], ["client-id", "user"]]);
    let mut parts = vec![(first, name())];
    if draw.chance(45) {
        parts.push(draw.mostly(
            (second, draw.pick(&[name(), None])),
            &[(second, Some(String::new())), ("ip", None), ("tenant", name())],
        ));
    }
    parts
        .into_iter()
        .map(|(entity_type, entity_name)| EntityData {
            entity_type: entity_type.into(),
            entity_name,
        })
        .collect()
}

pub(super) async fn alter(client: &mut Client<'_>) -> Outcome {
    let draw = &client.draw;
    let op = || OpData {
        key: draw.mostly(draw.pick(&KEYS), &["connection_creation_rate", "no_such_rate"]).into(),
        value: Float64::new(draw.mostly(draw.pick(&[1.0, 50.0, 1e10]), &[-1.0, 0.0, 1.5, 1e19])),
        remove: draw.chance(30),
    };
    let entries =
        entries(client, || EntryData { entity: entity(client), ops: entries(client, op) });
    client
        .send(To::Any, AlterClientQuotasRequest { entries, validate_only: draw.chance(10) })
        .await?;
    client.propagate().await?;
    client.send(To::Any, DescribeClientQuotasRequest::default()).await.map(drop)
}

pub(super) async fn describe(client: &mut Client<'_>) -> Outcome {
    let draw = &client.draw;
    let component = |it: EntityData| {
        let (match_type, match_name) = if draw.chance(40) {
            (2, None)
        } else {
            (it.entity_name.is_none().into(), it.entity_name)
        };
        let entity_type = draw.mostly(&*it.entity_type, &["", "user", "ip"]).into();
        ComponentData {
            entity_type,
            match_type: draw.mostly(match_type, &[0, 1, 2, 3]),
            match_name,
        }
    };
    let components =
        draw.mostly(entity(client), &[Vec::new()]).into_iter().map(component).collect();
    client
        .send(To::Any, DescribeClientQuotasRequest { components, strict: draw.chance(50) })
        .await
        .map(drop)
}

/// Deletes the quotas under the prefix, including those that the model does not know.
pub(super) async fn clean_up(client: &mut Client<'_>) -> Outcome {
    let mut entries = Vec::new();
    for it in client
        .unchecked(To::Any, 0, DescribeClientQuotasRequest::default())
        .await?
        .entries
        .unwrap_or_default()
    {
        if it.entity.iter().flat_map(|it| &it.entity_name).any(|name| client.model().owns(name)) {
            let ops = it
                .values
                .into_iter()
                .map(|it| OpData { key: it.key, value: it.value, remove: true })
                .collect();
            entries.push(EntryData { entity: it.entity, ops });
        }
    }
    let altered = client
        .unchecked(To::Any, 0, AlterClientQuotasRequest { entries, validate_only: false })
        .await?;
    altered.entries.iter().try_for_each(|it| succeeded(it.error_code, "delete a quota"))
}
