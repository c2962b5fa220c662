//! Turns environment variables into properties. Those that match no key are kept, so that they are
//! validated like the lines of a file.

use super::given::{CLIENT_VARIABLES, Given, Origin, key_of_variable};
use super::jvm::SystemProperties;
use super::{encoding, jaas, properties, validate};
use anyhow::{Context as _, Result, anyhow, bail};
use klamm_config::known;
use klamm_protocol::collections::SharedSort as _;
use std::path::Path;

/// Variables that name a file in the secrets directory, and the key that gets its path or its
/// content.
const SECRET_FILES: [(&str, &str); 5] = [
    ("KAFKA_SSL_KEYSTORE_FILENAME", "ssl.keystore.location"),
    ("KAFKA_SSL_TRUSTSTORE_FILENAME", "ssl.truststore.location"),
    ("KAFKA_SSL_KEYSTORE_CREDENTIALS", "ssl.keystore.password"),
    ("KAFKA_SSL_KEY_CREDENTIALS", "ssl.key.password"),
    ("KAFKA_SSL_TRUSTSTORE_CREDENTIALS", "ssl.truststore.password"),
];

/// Puts the `KLAMM_*` variables of this process over `given`, with their values as written. Also
/// reads the options in `KAFKA_OPTS`.
///
/// # Errors
/// One line: a value is not UTF-8.
pub fn read(given: &mut Given) -> Result<()> {
    given.set_system(SystemProperties::of_process());
    for Variable { name, key, value } in variables("KLAMM_")? {
        given.put(key, value.trim().to_owned(), Origin::Environment(name));
    }
    Ok(())
}

/// Puts the `KAFKA_*` variables of this process over `given`, as the `apache/kafka` image reads
/// them. Some name a file in `secrets`.
///
/// # Errors
/// One line, with the variable and the cause.
pub fn read_kafka_image(given: &mut Given, secrets: &Path) -> Result<()> {
    let secret_key = |name: &str| {
        SECRET_FILES.iter().find(|(variable, _)| *variable == name).map(|(_, key)| *key)
    };
    let mut variables = variables("KAFKA_")?;
    // A file overrides the variable that it stands for.
    variables.shared_sort_by_key(|variable| secret_key(&variable.name).is_some());
    for Variable { name, key, value } in variables {
        let entries = match secret_key(&name) {
            None if key == "listeners" && value.is_empty() => continue,
            Some(_) if value.is_empty() => continue,
            None if !validate::is_known(&key) => Ok(vec![(key, value.trim().to_owned())]),
            None => as_properties(&key, &value),
            Some(key) if key.ends_with(".location") => {
                Ok(vec![(key.to_owned(), secrets.join(value.trim()).display().to_string())])
            }
            Some(key) => {
                // The value is not shown: it may be the password itself, by mistake.
                let text = encoding::read(&secrets.join(value.trim()));
                as_properties(
                    key,
                    &text.with_context(|| {
                        format!("{name} must name a file in {}", secrets.display())
                    })?,
                )
            }
        };
        for (key, value) in entries.map_err(|why| anyhow!("environment {name}: {why}"))? {
            given.put(key, value, Origin::Environment(name.clone()));
        }
    }
    Ok(())
}

/// The image writes `key=value` into a properties file, so escapes and continuation lines apply,
/// and a further line is a further property.
fn as_properties(key: &str, value: &str) -> Result<Vec<(String, String)>, &'static str> {
    let entries =
        properties::parse(&format!("{key}={value}")).map_err(|_| properties::MALFORMED_ESCAPE)?;
    if entries.iter().all(|entry| validate::is_known(&entry.key)) {
        return Ok(entries.into_iter().map(|entry| (entry.key, entry.value)).collect());
    }
    // Kafka would drop the other lines. They are kept where the first one is of no use without
    // them.
    let first = &entries[0].value;
    let is_incomplete = (first.starts_with("-----BEGIN")
        && !(key.ends_with("ssl.truststore.certificates") && first.contains("-----END")))
        || (key.ends_with(jaas::KEY) && !first.ends_with(';'))
        || (first.ends_with(',') && !known::is_tls_or_sasl(key));
    if !is_incomplete {
        return Err("the value has several lines, and Kafka reads only the first; end each \
                    continued line with `\\`");
    }
    Ok(vec![(key.to_owned(), value.trim().to_owned())])
}

struct Variable {
    name: String,
    key: String,
    value: String,
}

fn variables(prefix: &str) -> Result<Vec<Variable>> {
    let mut variables = Vec::new();
    for (name, raw) in std::env::vars_os() {
        let (name, value) =
            (name.to_string_lossy().into_owned(), raw.to_string_lossy().into_owned());
        let Some(key) = name.strip_prefix(prefix).map(key_of_variable) else { continue };
        let is_known = validate::is_known(&key);
        if is_known && raw.to_str().is_none() {
            bail!(
                "the value of the environment variable {} is not valid UTF-8",
                name.escape_debug()
            );
        }
        if is_known || key.starts_with("listener.name.") || !is_for_others(&name, &value) {
            variables.push(Variable { name, key, value });
        }
    }
    Ok(variables)
}

/// Whether a variable configures a JVM, a build or klamm's clients, or was injected by Kubernetes
/// for a service such as `kafka`.
fn is_for_others(name: &str, value: &str) -> bool {
    let is_for_java =
        name.ends_with("_OPTS") || ["_LOG4J_", "_JMX_"].iter().any(|part| name.contains(part));
    let is_service = name.ends_with("_SERVICE_HOST") || name.contains("_SERVICE_PORT");
    let is_link = ["tcp://", "udp://"].iter().any(|scheme| value.starts_with(scheme))
        || name.contains("_TCP_") && name.contains("_PORT_");
    is_for_java
        || is_service
        || is_link
        || CLIENT_VARIABLES.contains(&name)
        || ["KAFKA_VERSION", "KLAMM_COMMIT"].contains(&name)
}
