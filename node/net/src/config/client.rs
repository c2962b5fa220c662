//! Reads a client's file: a Java `client.properties`, or a configuration of librdkafka or kcat.

use super::given::Given;
use super::jvm::SystemProperties;
use super::{encoding, providers, secrets};
use anyhow::{Context as _, Result, anyhow};
use klamm_config::known;
use std::path::Path;

/// Keys that Kafka's Java client does not have.
const LIBRDKAFKA_KEYS: [&str; 9] = [
    "sasl.mechanisms",
    "sasl.oauthbearer.client.id",
    "sasl.oauthbearer.client.secret",
    "sasl.password",
    "sasl.username",
    "ssl.ca.location",
    "ssl.certificate.location",
    "ssl.crl.location",
    "ssl.key.location",
];

/// The ways to read the file, the more likely one first. There are two if it has librdkafka's keys
/// and a backslash in a name or password: that is an ordinary character for kcat, and an escape in
/// a properties file.
pub fn readings(path: &Path) -> Result<Vec<Result<Given>>> {
    let text = encoding::read(path).with_context(|| format!("cannot read {}", path.display()))?;
    let lines = || {
        text.split_inclusive(['\r', '\n'])
            .map(|line| (line.split_once('=').map_or("", |(key, _)| key.trim()), line))
    };
    let is_librdkafka = lines().any(|(key, _)| LIBRDKAFKA_KEYS.contains(&key));
    let is_literal =
        |key: &str| is_librdkafka && (LIBRDKAFKA_KEYS.contains(&key) || key.ends_with(".password"));
    let literal: String = lines()
        .map(
            |(key, line)| if is_literal(key) { line.replace('\\', r"\\") } else { line.to_owned() },
        )
        .collect();
    let mut texts =
        if text.contains(r"\\") { vec![&text, &literal] } else { vec![&literal, &text] };
    texts.dedup();
    Ok(texts.into_iter().map(|text| parse(path, text)).collect())
}

fn parse(path: &Path, text: &str) -> Result<Given> {
    let (mut given, mut problems) = (Given::default(), Vec::new());
    given.parse(path, text)?;
    given.set_system(SystemProperties::of_process());
    providers::resolve_keys(&mut given, |_, key| known::is_tls_or_sasl(key), true, &mut problems);
    problems.first().map_or(Ok(given), |problem| Err(anyhow!(secrets::one_line(problem))))
}
