//! Generates `docs/reference/config.md` from the tables of configuration keys.

use super::{assert_page_is_current, table};
use klamm_config::{Class, Key, Valid, group_keys, ineffective, keys, known, topic_keys};
use klamm_net::config::given::Given;

#[test]
fn reference_is_current() {
    let broker_keys = known::keys().map(|key| {
        let is_dynamic = if key.is_dynamic { "yes" } else { "no" };
        let default = node_default(key.name).unwrap_or_else(|| default(key));
        [code(key.name), default, is_dynamic.to_owned(), description(key)]
    });
    let broker_keys = table(["Key", "Default", "Dynamic", "Description"], broker_keys);

    let topic_keys = topic_keys::ALL.iter().filter(|key| !key.is_internal).map(|key| {
        let inherits: Vec<_> = key.inherits.iter().map(|it| code(it.name)).collect();
        [code(key.name), default(key), inherits.join(", "), description(key)]
    });
    let topic_keys = table(["Key", "Default", "Broker default", "Description"], topic_keys);

    let group_keys =
        group_keys::ALL.iter().map(|key| [code(key.name), default(key), description(key)]);
    let group_keys = table(["Key", "Default", "Description"], group_keys);

    let of_class =
        |class| keys::ALL.iter().filter(move |key| key.class == class).map(|key| key.name);
    let ignored = list(of_class(Class::Ignored));
    let rejected = list(of_class(Class::Refused).filter(|name| prevents_startup(name)));
    let security = list(of_class(Class::Refused).filter(|name| !prevents_startup(name)));

    let page = format!(
        "\
# Configuration keys

Every key that klamm knows. [Configuring a node](../guide/configure.md) explains how to set them, and
[differences from Kafka](../reference/differences.md#configuration) lists those that behave differently.

- Keys that klamm acts on, unless the description says otherwise: [broker](#broker-keys), [topic](#topic-keys), [group](#group-keys).
- Kafka's other broker keys: [rejected](#rejected-broker-keys), [ignored](#ignored-broker-keys).

## Broker keys

A dynamic key can be changed with `kafka-configs` while the broker runs. A dash means that the key is unset by default.

{broker_keys}

## Topic keys

A topic that does not set a key inherits the broker default. Where there are several, the first takes precedence.

{topic_keys}

## Group keys

The `consumer.` keys apply to groups that use the consumer protocol (KIP-848), the `share.` keys to [share groups](../guide/groups.md#share-groups), and the
`streams.` keys to [streams groups](../guide/groups.md#streams-groups).
Each overrides the broker key of the same name with the prefix `group.`, if there is one.

{group_keys}

## Rejected broker keys

These enable a feature that klamm does not have. The node does not start unless the value is empty or Kafka's default.

{rejected}

## Ignored broker keys

These have no effect. The node starts and lists them in a warning.

{ignored}

These security keys have no effect either. But a node with a TLS or SASL listener does not start if one of them names a custom Java class, or
enables delegation tokens ([Security](../guide/secure.md#differences-from-kafka)).

{security}
"
    );
    assert_page_is_current("config.md", &page);
}

fn code(text: &str) -> String {
    format!("`{text}`")
}

fn list(names: impl Iterator<Item = &'static str>) -> String {
    names.map(|name| format!("- `{name}`")).collect::<Vec<_>>().join("\n")
}

fn default(key: &Key) -> String {
    match key.default {
        None => "–".to_owned(),
        Some("") => "empty".to_owned(),
        Some(value) => code(value),
    }
}

/// The defaults that the node supplies in place of those in the table of keys, which are Kafka's.
fn node_default(name: &str) -> Option<String> {
    let config =
        klamm_net::config::read(Given::default()).expect("an empty configuration is valid").config;
    let roles = [("broker", config.roles.broker), ("controller", config.roles.controller)];
    let value = match name {
        "listeners" => klamm_net::config::listeners::DEFAULT.to_owned(),
        "node.id" => config.node.to_string(),
        "process.roles" => roles
            .iter()
            .filter(|(_, is_set)| *is_set)
            .map(|(role, _)| *role)
            .collect::<Vec<_>>()
            .join(","),
        _ => return None,
    };
    Some(code(&value))
}

fn description(key: &Key) -> String {
    let mut text = key.doc.to_owned();
    let states_reason = key.doc.contains("no effect") || key.doc.starts_with("Only affects");
    // The reason is given for every value but the default.
    if let Some(reason) = ineffective::reason(key.name, "another value").filter(|_| !states_reason)
    {
        text.push_str(&format!(" In klamm, {reason}."));
    }
    if let Valid::Words(words) = key.valid {
        text.push_str(&format!(
            " Values: {}.",
            words.iter().map(|word| code(word)).collect::<Vec<_>>().join(", ")
        ));
    }
    text
}

/// Whether a node refuses to start with a non-default value of this key.
fn prevents_startup(name: &str) -> bool {
    let mut given = Given::default();
    given.option(&format!("{name}=example")).expect("key=value");
    klamm_net::config::read(given).is_err()
}
