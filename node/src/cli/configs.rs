//! Reads and changes the dynamic configs of topics, brokers and groups.

use super::ask::accept;
use anyhow::{Context as _, Result, bail};
use klamm_net::client::admin::Admin;
use klamm_protocol::Call;
use klamm_protocol::address::Address;
use klamm_protocol::wire::api::describe_configs::{
    DescribeConfigsRequest, DescribeConfigsResource, DescribeConfigsResourceResult,
};
use klamm_protocol::wire::api::incremental_alter_configs::{
    AlterConfigsResource, AlterableConfig, IncrementalAlterConfigsRequest,
};

/// Topics in one request.
const BATCH: usize = 1000;
/// `ConfigResource.Type`
pub(super) const TOPIC: i8 = 2;
pub(super) const BROKER: i8 = 4;
pub(super) const GROUP: i8 = 32;

pub(super) type Described = Vec<DescribeConfigsResourceResult>;

pub(super) fn pair(text: &str) -> Result<(String, String)> {
    let (key, value) =
        text.split_once('=').with_context(|| format!("`{text}` has no `=`; expected KEY=VALUE"))?;
    Ok((key.trim().to_owned(), value.trim().to_owned()))
}

/// Sets a key, or deletes it if there is no value.
pub(super) fn change(name: String, value: Option<String>) -> AlterableConfig {
    const SET: i8 = 0;
    const DELETE: i8 = 1;
    AlterableConfig { name, config_operation: if value.is_some() { SET } else { DELETE }, value }
}

/// The changes that `--set` and `--unset` name.
pub(super) fn changes(set: &[String], unset: &[String]) -> Result<Vec<AlterableConfig>> {
    let set = set.iter().map(|text| pair(text).map(|(name, value)| change(name, Some(value))));
    set.chain(unset.iter().map(|name| Ok(change(name.clone(), None)))).collect()
}

/// The configs of one broker must be sent `at` that broker.
async fn send<C: Call>(
    admin: &mut Admin,
    at: Option<&Address>,
    request: C,
    version: i16,
) -> Result<C::Response> {
    match at {
        Some(at) => admin.call_at(at, request, version).await,
        None => admin.call(request, version).await,
    }
}

pub(super) async fn describe(
    admin: &mut Admin,
    at: Option<&Address>,
    resource_type: i8,
    name: &str,
) -> Result<Described> {
    let resource = DescribeConfigsResource {
        resource_type,
        resource_name: name.to_owned(),
        configuration_keys: None,
    };
    let request = DescribeConfigsRequest {
        resources: vec![resource],
        include_synonyms: true,
        ..DescribeConfigsRequest::default()
    };
    let response = send(admin, at, request, 4).await?;
    let mut configs = Vec::new();
    for result in response.results {
        let what =
            format!("cannot describe the configuration of {}", resource_name(resource_type, name));
        accept(&what, result.error_code, result.error_message.as_deref())?;
        configs.extend(result.configs);
    }
    Ok(configs)
}

/// Some configs of many topics, with an error for each topic that cannot be described.
pub(super) async fn describe_topics(
    admin: &mut Admin,
    names: &[String],
    keys: &[&str],
) -> Result<Vec<(String, Result<Described>)>> {
    let keys = Some(keys.iter().map(|key| (*key).to_owned()).collect());
    let resource = |name: &String| DescribeConfigsResource {
        resource_type: TOPIC,
        resource_name: name.clone(),
        configuration_keys: keys.clone(),
    };
    let mut all = Vec::new();
    for batch in names.chunks(BATCH) {
        let request = DescribeConfigsRequest {
            resources: batch.iter().map(resource).collect(),
            include_synonyms: true,
            ..Default::default()
        };
        let response = admin.call(request, 4).await?;
        for result in response.results {
            let what = format!("cannot describe the configuration of `{}`", result.resource_name);
            all.push((
                result.resource_name,
                accept(&what, result.error_code, result.error_message.as_deref())
                    .map(|()| result.configs),
            ));
        }
    }
    Ok(all)
}

pub(super) fn value<'a>(described: &'a Described, key: &str) -> Option<&'a str> {
    described.iter().find(|config| config.name == key)?.value.as_deref()
}

/// Makes the same changes to each of the resources.
pub(super) async fn alter(
    admin: &mut Admin,
    at: Option<&Address>,
    resource_type: i8,
    names: &[String],
    configs: &[AlterableConfig],
) -> Result<()> {
    let resource = |name: &String| AlterConfigsResource {
        resource_type,
        resource_name: name.clone(),
        configs: configs.to_vec(),
    };
    submit(
        admin,
        at,
        IncrementalAlterConfigsRequest {
            resources: names.iter().map(resource).collect(),
            validate_only: false,
        },
    )
    .await
}

/// Fails if the broker would refuse the changes.
pub(super) async fn validate(
    admin: &mut Admin,
    at: Option<&Address>,
    resource_type: i8,
    name: &str,
    configs: &[AlterableConfig],
) -> Result<()> {
    let resource = AlterConfigsResource {
        resource_type,
        resource_name: name.to_owned(),
        configs: configs.to_vec(),
    };
    submit(
        admin,
        at,
        IncrementalAlterConfigsRequest { resources: vec![resource], validate_only: true },
    )
    .await
}

/// Fails for a key that is not known, and not set either. Brokers accept the removal of any key,
/// and store any key of their own.
pub(super) async fn check_keys(
    admin: &mut Admin,
    at: Option<&Address>,
    (resource_type, name): (i8, &str),
    changes: &[AlterableConfig],
    is_known: impl Fn(&str) -> bool,
) -> Result<()> {
    for key in changes.iter().map(|change| &change.name).filter(|key| !is_known(key)) {
        if describe(admin, at, resource_type, name).await?.iter().all(|config| config.name != *key)
        {
            let name = resource_name(resource_type, name);
            bail!(
                "cannot configure {name}: {key:?} is not a known key; check its spelling, or add \
                 --force"
            );
        }
    }
    Ok(())
}

async fn submit(
    admin: &mut Admin,
    at: Option<&Address>,
    request: IncrementalAlterConfigsRequest,
) -> Result<()> {
    let response = send(admin, at, request, 1).await?;
    response.responses.iter().try_for_each(|result| {
        let what = format!(
            "cannot configure {}",
            resource_name(result.resource_type, &result.resource_name)
        );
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
