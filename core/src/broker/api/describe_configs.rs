//! `DescribeConfigs` for topics, brokers, groups and client metrics subscriptions.
//!
//! Follows Kafka's `ConfigHelper`. The output was compared with that of a Kafka 4.3.1 broker.

use super::log_level::LogLevel;
use klamm_config::known::{self, Class};
use klamm_config::layers::Layers;
use klamm_config::{
    BrokerConfig, Key, Kind, Source, Synonym, client_metrics, dynamic, group_keys, keys, remote,
    security, topic_keys,
};
use klamm_metadata::controller::image::{Resource, ResourceKind};
use klamm_metadata::controller::{ApiError, Image};
use klamm_protocol::collections::{SortedMap, SortedSet};
use klamm_protocol::error::ErrorCode;
use klamm_protocol::topic::name;
use klamm_protocol::wire::api::describe_configs::{
    DescribeConfigsRequest, DescribeConfigsResource, DescribeConfigsResourceResult,
    DescribeConfigsResponse, DescribeConfigsResult, DescribeConfigsSynonym,
};

/// Groups and subscriptions described by one request. Unlike topics, they need not exist to have a
/// description.
const GROUPS_MAX: usize = 2_000;

/// The `config_source` of a subscription's own configs. The released `Source` cannot have another
/// variant.
const SUBSCRIPTION_SOURCE: i8 = 7;

type Described = Vec<DescribeConfigsResourceResult>;

pub(crate) fn describe(
    config: &BrokerConfig,
    image: &Image,
    log_level: &LogLevel,
    body: &DescribeConfigsRequest,
) -> DescribeConfigsResponse {
    let configs = Configs { config, image, log_level };
    let mut seen = SortedSet::new();
    let mut groups = 0;
    let unknown = body
        .resources
        .iter()
        .map(|it| it.resource_type)
        .find(|kind| ResourceKind::of(*kind).is_none());
    let describe = |requested: &DescribeConfigsResource| {
        let is_first =
            seen.insert((requested.resource_type, requested.resource_name.as_str().to_owned()));
        groups += usize::from(matches!(
            ResourceKind::of(requested.resource_type),
            Some(ResourceKind::Group | ResourceKind::ClientMetrics)
        ));
        configs.describe_resource(requested, body, is_first, groups, unknown)
    };
    DescribeConfigsResponse {
        results: body.resources.iter().map(describe).collect(),
        ..Default::default()
    }
}

/// The static and dynamic configs.
struct Configs<'a> {
    config: &'a BrokerConfig,
    image: &'a Image,
    log_level: &'a LogLevel,
}

impl Configs<'_> {
    /// A broker is described with its own configs, so that the operator can see which node differs.
    fn layers(&self) -> Layers<'_> {
        Layers {
            broker: self.image.properties(&Resource::broker(self.config.id)),
            ..self.image.layers(self.config)
        }
    }

    fn describe_resource(
        &self,
        requested: &DescribeConfigsResource,
        body: &DescribeConfigsRequest,
        is_first: bool,
        groups: usize,
        unknown_type: Option<i8>,
    ) -> DescribeConfigsResult {
        let is_requested = |name: &str| match &requested.configuration_keys {
            Some(keys) if !keys.is_empty() => keys.iter().any(|key| key == name),
            Some(_) | None => !remote::is_hidden(name),
        };
        // As in Kafka, one unknown type fails every resource of the request.
        let kind = unknown_type.unwrap_or(requested.resource_type);
        let described = match ResourceKind::of(kind) {
            _ if !is_first => Err(invalid("Each resource must appear at most once.")),
            Some(ResourceKind::Topic) => self.describe_topic_settings(&requested.resource_name),
            Some(ResourceKind::Broker) if requested.resource_name.is_empty() => {
                Ok(self.describe_all_brokers())
            }
            Some(ResourceKind::Broker) => self.describe_broker(&requested.resource_name),
            Some(ResourceKind::BrokerLogger) => {
                self.log_level.describe(self.config.id, &requested.resource_name)
            }
            Some(ResourceKind::ClientMetrics) if requested.resource_name.is_empty() => {
                Err(invalid("A client metrics subscription needs a name."))
            }
            Some(ResourceKind::Group) if requested.resource_name.is_empty() => {
                Err(invalid("Group name must not be empty."))
            }
            Some(ResourceKind::Group | ResourceKind::ClientMetrics) if groups > GROUPS_MAX => {
                Err(invalid(format!(
                    "At most {GROUPS_MAX} groups and subscriptions can be described at once."
                )))
            }
            Some(ResourceKind::ClientMetrics) => {
                Ok(self.describe_subscription(&requested.resource_name))
            }
            Some(ResourceKind::Group) => Ok(self.describe_group_settings(&requested.resource_name)),
            None => Err(invalid(format!("Unexpected resource type {kind} in the request."))),
        };
        let mut result = DescribeConfigsResult {
            resource_type: requested.resource_type,
            resource_name: requested.resource_name.clone(),
            ..Default::default()
        };
        match described {
            Ok(configs) => {
                result.configs = configs
                    .into_iter()
                    .filter(|c| is_requested(&c.name))
                    .map(|c| trim(c, body))
                    .collect()
            }
            Err(refusal) => {
                (result.error_code, result.error_message) =
                    (refusal.code, Some(refusal.message.unwrap_or_default()))
            }
        }
        result
    }

    fn describe_topic_settings(&self, topic: &str) -> Result<Described, ApiError> {
        name::validate(topic)
            .map_err(|why| ApiError::new(ErrorCode::INVALID_TOPIC_EXCEPTION, why))?;
        if self.image.topic(topic).is_none() {
            return Err(ApiError::without_message(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION));
        }
        let own = self.image.properties(&Resource::topic(topic));
        let describe = |topic_key: &Key| {
            let (value, _) = topic_key.effective(own, self.image.layers(self.config));
            let synonyms = topic_key.synonyms(own, self.image.layers(self.config));
            describe_key(topic_key, value.map(|v| v.to_string()), false, synonyms)
        };
        let shown = |key: &&Key| !key.is_internal || own.contains_key(key.name);
        let hidden = own.iter().filter(|(name, _)| remote::is_hidden(name)).map(|(name, value)| {
            DescribeConfigsResourceResult {
                name: name.clone(),
                value: Some(value.clone()),
                read_only: true,
                config_source: Source::Topic.wire(),
                ..Default::default()
            }
        });
        Ok(topic_keys::ALL.iter().copied().filter(shown).map(describe).chain(hidden).collect())
    }

    fn describe_group_settings(&self, name: &str) -> Described {
        let own =
            self.image.properties(&Resource { kind: ResourceKind::Group, name: name.to_owned() });
        let entry = |key: &Key| {
            let name = key.inherits.first().map_or(key.name, |broker_key| broker_key.name);
            let mut synonyms = self.layers().synonyms(name, &synonym_keys(name));
            if synonyms.is_empty() {
                synonyms.push(Synonym {
                    name: name.to_owned(),
                    value: key.default.map(str::to_owned),
                    source: Source::Default,
                });
            }
            let set = own.get(key.name).cloned();
            synonyms.splice(
                0..0,
                set.map(|value| Synonym {
                    name: key.name.to_owned(),
                    value: Some(value),
                    source: Source::Group,
                }),
            );
            let value = synonyms.first().and_then(|first| first.value.clone());
            describe_key(key, value, false, synonyms)
        };
        let shown = |key: &&Key| {
            let is_inherited =
                key.inherits.iter().any(|it| self.config.fixed.contains_key(it.name));
            !key.is_internal || own.contains_key(key.name) || is_inherited
        };
        group_keys::ALL.iter().copied().filter(shown).map(entry).collect()
    }

    fn describe_subscription(&self, name: &str) -> Described {
        let own = self
            .image
            .properties(&Resource { kind: ResourceKind::ClientMetrics, name: name.to_owned() });
        let entry = |key: &Key| {
            let Some(text) = own.get(key.name) else {
                return describe_key(key, key.default.map(str::to_owned), false, Vec::new());
            };
            let value =
                Some(key.parse(text).map_or_else(|_| text.clone(), |value| value.to_string()));
            let synonyms = vec![DescribeConfigsSynonym {
                name: key.name.to_owned(),
                value: value.clone(),
                source: SUBSCRIPTION_SOURCE,
            }];
            DescribeConfigsResourceResult {
                config_source: SUBSCRIPTION_SOURCE,
                synonyms,
                ..describe_key(key, value, false, Vec::new())
            }
        };
        client_metrics::ALL.iter().copied().map(entry).collect()
    }

    /// The dynamic cluster-wide defaults.
    fn describe_all_brokers(&self) -> Described {
        let set = self.image.properties(&Resource::all_brokers());
        let entry = |(name, value): (&String, &String)| {
            let Some(key) = known::key(name) else {
                return describe_unused(name, value, Source::Cluster);
            };
            let synonyms = self
                .layers()
                .synonyms(name, &synonym_keys(name))
                .into_iter()
                .filter(|s| s.source == Source::Cluster)
                .collect();
            describe_key(key, Some(value.clone()), false, synonyms)
        };
        set.iter().map(entry).collect()
    }

    fn describe_broker(&self, requested: &str) -> Result<Described, ApiError> {
        let me = self.config.id;
        match requested.parse::<i32>() {
            Err(_) => {
                return Err(invalid(format!(
                    "Broker id must be an integer, but it is: {requested}"
                )));
            }
            Ok(id) if id != me.0 || requested != me.to_string() => {
                return Err(invalid(format!(
                    "Unexpected broker id, expected {me} or empty string, but received {requested}"
                )));
            }
            Ok(_) => {}
        }
        let is_set =
            |key: &Key| self.layers().each().into_iter().any(|(_, it)| it.contains_key(key.name));
        let shown = known::keys().filter(|key| !key.is_internal || is_set(key));
        let used = shown.map(|key| self.describe_broker_key(key));
        // Keys that are set but unused by klamm are listed too, because the operator configured
        // them.
        let mut unused = SortedMap::new();
        for (source, properties) in self.layers().each() {
            for (name, value) in properties.iter().filter(|(name, _)| known::key(name).is_none()) {
                unused.entry(name).or_insert((value, source));
            }
        }
        let unused =
            unused.into_iter().map(|(name, (value, source))| describe_unused(name, value, source));
        let bucket = self.config.fixed.get(remote::URL).map(|url| DescribeConfigsResourceResult {
            name: remote::URL_CHECKSUM.to_owned(),
            value: Some(remote::checksum(url).to_string()),
            read_only: true,
            config_source: Source::Static.wire(),
            ..Default::default()
        });
        Ok(used
            .chain(unused)
            .map(|config| self.hide_static_secrets(config))
            .chain(bucket)
            .collect())
    }

    /// Removes the static values that the node marked as hidden, such as those from config
    /// providers.
    fn hide_static_secrets(
        &self,
        mut config: DescribeConfigsResourceResult,
    ) -> DescribeConfigsResourceResult {
        let is_hidden = |name: &str, source: i8| {
            source == Source::Static.wire() && self.config.hidden.contains(name)
        };
        if is_hidden(&config.name, config.config_source) {
            (config.value, config.is_sensitive) = (None, true);
        }
        for synonym in &mut config.synonyms {
            if is_hidden(&synonym.name, synonym.source) {
                synonym.value = None;
            }
        }
        config
    }

    fn describe_broker_key(&self, key: &Key) -> DescribeConfigsResourceResult {
        let value = if [keys::NODE_ID.name, keys::BROKER_ID.name].contains(&key.name) {
            Some(self.config.id.to_string())
        } else {
            self.layers().value(key).map(|value| value.to_string())
        };
        let synonyms = self.layers().synonyms(key.name, &synonym_keys(key.name));
        describe_key(key, value, !key.is_dynamic, synonyms)
    }
}

/// A property that klamm does not use. As in Kafka, the value of an unknown one may be a secret and
/// is hidden.
fn describe_unused(name: &str, value: &str, source: Source) -> DescribeConfigsResourceResult {
    // The TLS and SASL settings of a listener are used, but are not in the table under their full
    // names.
    if let Some(key) = known::key(known::without_listener(name))
        && known::is_tls_or_sasl(name)
    {
        let own = Synonym { name: name.to_owned(), value: Some(value.to_owned()), source };
        return DescribeConfigsResourceResult {
            name: name.to_owned(),
            ..describe_key(key, own.value.clone(), !dynamic::is_dynamic(name), vec![own])
        };
    }
    let is_sensitive =
        known::class(name) != Some(Class::Ignored) && !security::is_unused_tuning(name);
    DescribeConfigsResourceResult {
        name: name.to_owned(),
        value: (!is_sensitive).then(|| value.to_owned()),
        is_sensitive,
        read_only: !dynamic::is_dynamic(name),
        config_source: source.wire(),
        config_type: Kind::String.wire(),
        documentation: Some("Has no effect: klamm does not use this key.".to_owned()),
        ..Default::default()
    }
}

/// The broker properties that express `name` in other units, in order of precedence.
fn synonym_keys(name: &str) -> Vec<&'static Key> {
    // `log.flush.scheduler.interval.ms` is a fallback for `log.flush.interval.ms`, but not the
    // reverse.
    let of_topic = topic_keys::ALL.iter().find(|key| key.inherits.iter().any(|it| it.name == name));
    match of_topic {
        Some(topic_key) if name != keys::LOG_FLUSH_SCHEDULER_INTERVAL_MS.name => {
            topic_key.inherits.to_vec()
        }
        Some(_) | None => known::key(name).into_iter().collect(),
    }
}

fn describe_key(
    key: &Key,
    value: Option<String>,
    read_only: bool,
    synonyms: Vec<Synonym>,
) -> DescribeConfigsResourceResult {
    let source = synonyms.first().map_or(Source::Default, |s| s.source);
    let synonym = |s: Synonym| DescribeConfigsSynonym {
        name: s.name,
        value: s.value.filter(|_| !key.is_sensitive()),
        source: s.source.wire(),
    };
    DescribeConfigsResourceResult {
        name: key.name.to_owned(),
        value: value.filter(|_| !key.is_sensitive()),
        read_only,
        config_source: source.wire(),
        is_sensitive: key.is_sensitive(),
        synonyms: synonyms.into_iter().map(synonym).collect(),
        config_type: key.kind.wire(),
        documentation: Some(key.doc.to_owned()),
    }
}

/// Removes the synonyms and documentation unless they were requested.
fn trim(
    mut config: DescribeConfigsResourceResult,
    body: &DescribeConfigsRequest,
) -> DescribeConfigsResourceResult {
    if !body.include_synonyms {
        config.synonyms.clear();
    }
    if !body.include_documentation {
        config.documentation = None;
    }
    config
}

fn invalid(message: impl Into<String>) -> ApiError {
    ApiError::new(ErrorCode::INVALID_REQUEST, message)
}
