//! Builds the client for `s3://`, `gs://` or `az://` from the provider's environment variables and
//! the `rsm.config.*` options.

use super::errors::Secrets;
use anyhow::{Context as _, Result, anyhow};
use klamm_config::remote::URL;
use klamm_net::config::bucket::OPTION_PREFIX;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey as S3Key, Checksum};
use object_store::azure::{AzureConfigKey, MicrosoftAzureBuilder};
use object_store::gcp::{GoogleCloudStorageBuilder, GoogleConfigKey};
use object_store::path::Path;
use object_store::prefix::PrefixStore;
use object_store::{ClientConfigKey, ObjectStore, RetryConfig};
use reqwest::Url;
use std::str::FromStr;
use std::time::Duration;

type Options = [(String, String)];

/// `timeout` limits each request as a whole, unless an option sets another.
pub(super) fn open(
    url: &Url,
    options: &Options,
    timeout: &str,
    secrets: &Secrets,
) -> Result<Box<dyn ObjectStore>> {
    let name = url.host_str().filter(|name| !name.is_empty() && url.port().is_none());
    let name = name.with_context(|| {
        format!(
            "invalid `{URL}`: expected a bucket name after `://`; set a server with \
             `{OPTION_PREFIX}endpoint`"
        )
    })?;
    let prefix = Path::from_url_path(url.path())
        .map_err(|_| anyhow!("invalid `{URL}`: its prefix has an empty or invalid part"))?;
    // This fails only if there is a provider already.
    #[expect(
        deprecated,
        reason = "ring has no post-quantum key exchange, but builds much faster than aws-lc"
    )]
    drop(rustls::crypto::ring::default_provider().install_default());
    // The core retries too, and reports the failure meanwhile.
    let retry = RetryConfig {
        max_retries: 3,
        retry_timeout: Duration::from_secs(10),
        ..RetryConfig::default()
    };
    let options = &[&[("timeout".to_owned(), timeout.to_owned())], options].concat();
    let built: Result<Box<dyn ObjectStore>, _> = match url.scheme() {
        "s3" => s3(options)?
            .with_bucket_name(name)
            .with_retry(retry)
            .build()
            .map(|store| Box::new(store) as _),
        "gs" => google(options)?
            .with_bucket_name(name)
            .with_retry(retry)
            .build()
            .map(|store| Box::new(store) as _),
        _ => azure(options)?
            .with_container_name(name)
            .with_retry(retry)
            .build()
            .map(|store| Box::new(store) as _),
    };
    let store = built.map_err(|error| {
        anyhow!("invalid `{OPTION_PREFIX}*` settings: {}", secrets.describe(&error))
    })?;
    Ok(Box::new(PrefixStore::new(store, prefix)))
}

fn s3(options: &Options) -> Result<AmazonS3Builder> {
    let options = parse::<S3Key>(options)?;
    let has = |key| options.iter().any(|(set, _)| *set == key);
    // A session token belongs to the keys in the environment, and the library prefers those keys to
    // a web identity.
    let hidden: &[S3Key] = match (has(S3Key::AccessKeyId), has(S3Key::WebIdentityTokenFile)) {
        (true, _) => &[S3Key::Token],
        (false, true) => &[S3Key::AccessKeyId, S3Key::SecretAccessKey, S3Key::Token],
        (false, false) => &[],
    };
    let variables = variables("AWS_").filter(|(key, _)| !hidden.contains(key));
    let mut builder = variables
        .fold(AmazonS3Builder::new(), |builder, (key, value)| builder.with_config(key, value));
    // Signing the payload takes a SHA-256 of it, which costs many times as much as a CRC. The
    // signature covers the CRC's header.
    if !has(S3Key::UnsignedPayload) && std::env::var_os("AWS_UNSIGNED_PAYLOAD").is_none() {
        let checksum = builder
            .get_config_value(&S3Key::Checksum)
            .unwrap_or_else(|| Checksum::CRC64NVME.to_string());
        builder = builder.with_unsigned_payload(true).with_config(S3Key::Checksum, checksum);
    }
    for (key, value) in options {
        // Otherwise AWS_ENDPOINT_URL_S3 would override the option.
        builder = builder
            .with_config(if key == S3Key::Endpoint { S3Key::S3Endpoint } else { key }, value);
    }
    let endpoint = builder
        .get_config_value(&S3Key::S3Endpoint)
        .or_else(|| builder.get_config_value(&S3Key::Endpoint));
    Ok(if is_plain_http(endpoint)? { builder.with_allow_http(true) } else { builder })
}

fn google(options: &Options) -> Result<GoogleCloudStorageBuilder> {
    use GoogleConfigKey::{ApplicationCredentials, BearerToken, ServiceAccount, ServiceAccountKey};
    let variables = std::env::var("SERVICE_ACCOUNT")
        .ok()
        .map(|path| (ServiceAccount, path))
        .into_iter()
        .chain(variables("GOOGLE_"));
    let settings = combine(
        variables,
        options,
        &[ApplicationCredentials, BearerToken, ServiceAccount, ServiceAccountKey],
    )?;
    let builder =
        settings.into_iter().fold(GoogleCloudStorageBuilder::new(), |builder, (key, value)| {
            builder.with_config(key, value)
        });
    let is_plain = is_plain_http(builder.get_config_value(&GoogleConfigKey::BaseUrl))?;
    Ok(if is_plain {
        builder.with_config(GoogleConfigKey::Client(ClientConfigKey::AllowHttp), "true")
    } else {
        builder
    })
}

fn azure(options: &Options) -> Result<MicrosoftAzureBuilder> {
    use AzureConfigKey::{
        AccessKey, ClientSecret, FederatedTokenFile, MsiEndpoint, SasKey, Token, UseAzureCli,
    };
    let variables = variables("AZURE_")
        .chain(std::env::var("IDENTITY_ENDPOINT").ok().map(|endpoint| (MsiEndpoint, endpoint)));
    let settings = combine(
        variables,
        options,
        &[AccessKey, ClientSecret, FederatedTokenFile, SasKey, Token, UseAzureCli],
    )?;
    let builder =
        settings.into_iter().fold(MicrosoftAzureBuilder::new(), |builder, (key, value)| {
            builder.with_config(key, value)
        });
    Ok(if is_plain_http(builder.get_config_value(&AzureConfigKey::Endpoint))? {
        builder.with_allow_http(true)
    } else {
        builder
    })
}

/// The environment variables with this prefix that the library knows.
fn variables<Key: FromStr>(prefix: &str) -> impl Iterator<Item = (Key, String)> {
    let variables = std::env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)));
    variables
        .filter(move |(name, _)| name.starts_with(prefix))
        .filter_map(|(name, value)| Some((name.to_ascii_lowercase().parse().ok()?, value)))
}

/// The variables, followed by the options. The library ranks `credentials` by their kind, so one in
/// the options hides all those in the environment.
fn combine<Key: FromStr + PartialEq>(
    variables: impl Iterator<Item = (Key, String)>,
    options: &Options,
    credentials: &[Key],
) -> Result<Vec<(Key, String)>> {
    let options = parse::<Key>(options)?;
    let has_own = options.iter().any(|(key, _)| credentials.contains(key));
    let variables = variables.filter(|(key, _)| !(has_own && credentials.contains(key)));
    Ok(variables.chain(options.into_iter().map(|(key, value)| (key, value.to_owned()))).collect())
}

fn parse<Key: FromStr>(options: &Options) -> Result<Vec<(Key, &str)>> {
    let unknown = |key: &str| {
        anyhow!(
            "unknown option `{OPTION_PREFIX}{}` for this kind of store; correct or remove it",
            key.escape_debug()
        )
    };
    options
        .iter()
        .map(|(key, value)| {
            Ok((key.replace('.', "_").parse().map_err(|_| unknown(key))?, value.as_str()))
        })
        .collect()
}

/// Also validates the endpoint.
fn is_plain_http(endpoint: Option<String>) -> Result<bool> {
    let Some(endpoint) = endpoint else { return Ok(false) };
    let url = Url::parse(&endpoint)
        .ok()
        .filter(|url| ["http", "https"].contains(&url.scheme()) && !has_login_or_query(url));
    let url = url.context(
        "invalid endpoint of the bucket: expected https://HOST[:PORT] or http://HOST[:PORT], \
         without a login or a query",
    )?;
    Ok(url.scheme() == "http")
}

pub(super) fn has_login_or_query(url: &Url) -> bool {
    !url.username().is_empty()
        || url.password().is_some()
        || url.query().is_some()
        || url.fragment().is_some()
}
