//! Reads and changes the dynamic configs of topics, brokers and groups.

use super::ask::accept;
use crate::client::admin::{Admin, unexpected_response};
use klamm_core::client::io::Address;
use klamm_core::protocol::{Request, Response};
use klamm_core::wire::api::describe_configs::{DescribeConfigsRequest, DescribeConfigsResource, DescribeConfigsResourceResult};
use klamm_core::wire::api::incremental_alter_configs::{AlterConfigsResource, AlterableConfig, IncrementalAlterConfigsRequest};

/// `ConfigResource.Type`
pub(super) const TOPIC: i8 = 2;
pub(super) const BROKER: i8 = 4;
pub(super) const GROUP: i8 = 32;

pub(super) fn pair(text: &str) -> Result<(String, String), String> {
    let (key, value) = text.split_once('=').ok_or_else(|| format!("`{text}` has no `=`; expected KEY=VALUE"))?;
    Ok((key.trim().to_owned(), value.trim().to_owned()))
}

/// Sets a key, or deletes it if there is no value.
pub(super) fn change(name: String, value: Option<String>) -> AlterableConfig {
    const SET: i8 = 0;
    const DELETE: i8 = 1;
    AlterableConfig { name, config_operation: if value.is_some() { SET } else { DELETE }, value }
}

/// The changes that `--set` and `--unset` name.
pub(super) fn changes(set: &[String], unset: &[String]) -> Result<Vec<AlterableConfig>, String> {
    let set = set.iter().map(|text| pair(text).map(|(name, value)| change(name, Some(value))));
    set.chain(unset.iter().map(|name| Ok(change(name.clone(), None)))).collect()
}

/// The configs of one broker must be sent `at` that broker.
async fn send(admin: &mut Admin, at: Option<&Address>, request: Request, version: i16) -> Result<Response, String> {
    match at {
        Some(at) => admin.send_to(at, request, version).await,
        None => admin.send(request, version).await,
    }
}

pub(super) async fn describe(
    admin: &mut Admin,
    at: Option<&Address>,
    resource_type: i8,
    name: &str,
) -> Result<Vec<DescribeConfigsResourceResult>, String> {
    let resource = DescribeConfigsResource { resource_type, resource_name: name.to_owned(), configuration_keys: None };
    let request = DescribeConfigsRequest { resources: vec![resource], ..DescribeConfigsRequest::default() };
    let response = send(admin, at, Request::DescribeConfigs(request), 4).await?;
    let Response::DescribeConfigs(response) = response else { return Err(unexpected_response(&response)) };
    let mut configs = Vec::new();
    for result in response.results {
        let what = format!("cannot describe the configuration of {}", resource_name(resource_type, name));
        accept(&what, result.error_code, result.error_message.as_deref())?;
        configs.extend(result.configs);
    }
    Ok(configs)
}

/// Makes the same changes to each of the resources.
pub(super) async fn alter(
    admin: &mut Admin,
    at: Option<&Address>,
    resource_type: i8,
    names: &[String],
    configs: &[AlterableConfig],
) -> Result<(), String> {
    let resource = |name: &String| AlterConfigsResource { resource_type, resource_name: name.clone(), configs: configs.to_vec() };
    let request = IncrementalAlterConfigsRequest { resources: names.iter().map(resource).collect(), validate_only: false };
    let response = send(admin, at, Request::IncrementalAlterConfigs(request), 1).await?;
    let Response::IncrementalAlterConfigs(response) = response else { return Err(unexpected_response(&response)) };
    response.responses.iter().try_for_each(|result| {
        let what = format!("cannot configure {}", resource_name(resource_type, &result.resource_name));
        accept(&what, result.error_code, result.error_message.as_deref())
    })
}

pub(super) fn resource_name(resource_type: i8, name: &str) -> String {
    match (resource_type, name) {
        (BROKER, "") => "all brokers".to_owned(),
        (BROKER, id) => format!("broker {id}"),
        _ => format!("`{name}`"),
    }
}
