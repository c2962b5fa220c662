//! The Java system properties (`-Dname=value`) in `KAFKA_OPTS` and similar variables. A few of them
//! are part of Kafka's security settings.

use anyhow::{Context as _, Result, anyhow};
use klamm_protocol::collections::SortedMap;

pub(super) const LOGIN_CONFIG: &str = "java.security.auth.login.config";
const ALLOWED_MODULES: &str = "org.apache.kafka.allowed.login.modules";
const DISALLOWED_MODULES: &str = "org.apache.kafka.disallowed.login.modules";
const ALLOWED_URLS: &str = "org.apache.kafka.sasl.oauthbearer.allowed.urls";

/// The variables that reach Kafka's JVM. A later one overrides an earlier one.
const VARIABLES: [&str; 9] = [
    "JAVA_TOOL_OPTIONS",
    "JDK_JAVA_OPTIONS",
    "KAFKA_HEAP_OPTS",
    "KAFKA_JVM_PERFORMANCE_OPTS",
    "KAFKA_JMX_OPTS",
    "KAFKA_LOG4J_OPTS",
    "KAFKA_OPTS",
    "EXTRA_ARGS",
    "_JAVA_OPTIONS",
];

/// Properties that affect whom a JVM trusts, by the starts of their names, and what klamm does
/// instead.
const IGNORED: [(&[&str], &str); 4] = [
    (
        &[
            "com.sun.net.ssl.checkRevocation",
            "com.sun.security.enableCRLDP",
            "com.sun.security.ocsp",
            "ocsp.",
        ],
        "listeners check no certificate revocation, so they accept revoked certificates; deny \
         their principals with ACLs",
    ),
    (
        &["javax.net.ssl."],
        "name the stores in `ssl.*` keys, or in the JAAS entry for an OAuth provider",
    ),
    (
        &["jdk.tls.", "jdk.certpath.", "jdk.security.", "java.security.properties"],
        "only the `ssl.*` keys restrict TLS",
    ),
    (
        &["org.apache.kafka.automatic.config.providers"],
        "only `config.providers` selects the providers",
    ),
];

/// The value of each property, and its variable. It has no `Debug`, because values may be
/// passwords.
#[derive(Clone, Default)]
pub(crate) struct SystemProperties(SortedMap<String, (String, &'static str)>);

impl SystemProperties {
    pub(super) fn of_process() -> Self {
        let mut properties = SortedMap::new();
        for variable in VARIABLES {
            let options = std::env::var_os(variable).unwrap_or_default();
            for option in options
                .to_string_lossy()
                .split_ascii_whitespace()
                .filter_map(|option| unquoted(option).strip_prefix("-D"))
            {
                let (name, value) = option.split_once('=').unwrap_or((option, ""));
                properties.insert(name.to_owned(), (value.to_owned(), variable));
            }
        }
        Self(properties)
    }

    fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(|(value, _)| value.as_str())
    }

    /// The path of the JAAS file, if one is named.
    pub(super) fn jaas_file(&self) -> Option<Result<String>> {
        // A second `=` tells Java to read no other file.
        let name = unquoted(self.get(LOGIN_CONFIG)?.trim_start_matches('='));
        if name.contains("://") && !name.starts_with("file:") {
            return Some(Err(anyhow!("-D{LOGIN_CONFIG}: expected a path or a file: URL")));
        }
        let path = name
            .strip_prefix("file:")
            .map_or_else(|| name.to_owned(), |url| url.replace("%20", " "));
        Some(self.expand(&path).with_context(|| format!("-D{LOGIN_CONFIG}")))
    }

    /// Replaces `${name}` as Java does in a JAAS file. The error quotes nothing, because the text
    /// may be a password.
    pub(super) fn expand(&self, text: &str) -> Result<String> {
        let (mut expanded, mut rest) = (String::new(), text);
        while let Some((before, after)) = rest.split_once("${")
            && let Some((name, after)) =
                after.split_once(if after.starts_with('{') { "}}" } else { "}" })
        {
            let value = self.get(name).map(str::to_owned).or_else(|| match name {
                "/" | "file.separator" => Some("/".to_owned()),
                "user.home" => std::env::var("HOME").ok(),
                "user.dir" => Some(std::env::current_dir().ok()?.display().to_string()),
                _ => name.starts_with('{').then(|| ["${", name, "}}"].concat()),
            });
            expanded.extend([
                before,
                &value.context(
                    "`${...}` names a system property that is not set; add -DNAME=VALUE to \
                     KAFKA_OPTS",
                )?,
            ]);
            rest = after;
        }
        expanded.push_str(rest);
        if expanded.is_empty() && !text.is_empty() {
            Err(anyhow!("`${{...}}` names an empty system property"))
        } else {
            Ok(expanded)
        }
    }

    pub(super) fn check_login_module(&self, module: &str) -> Result<()> {
        match (self.lists(ALLOWED_MODULES, module), self.lists(DISALLOWED_MODULES, module)) {
            (Some(false), _) => Err(anyhow!("{module} is not in -D{ALLOWED_MODULES}")),
            (None, Some(true)) => Err(anyhow!("{module} is in -D{DISALLOWED_MODULES}")),
            _ => Ok(()),
        }
    }

    #[cfg_attr(not(feature = "http"), expect(dead_code, reason = "only OAuth has URLs"))]
    pub(crate) fn check_url(&self, url: &str) -> Result<()> {
        if self.lists(ALLOWED_URLS, url) == Some(false) {
            Err(anyhow!("the URL is not in -D{ALLOWED_URLS}"))
        } else {
            Ok(())
        }
    }

    /// `None` if the property is not set.
    fn lists(&self, name: &str, item: &str) -> Option<bool> {
        self.get(name).map(|list| list.split(',').any(|listed| listed == item))
    }

    /// One line for each security property that has no effect.
    pub(super) fn warnings(&self) -> impl Iterator<Item = String> {
        self.0.iter().filter(|(_, (value, _))| value != "false").filter_map(
            |(name, (_, variable))| {
                let (_, instead) = IGNORED
                    .iter()
                    .find(|(starts, _)| starts.iter().any(|start| name.starts_with(start)))?;
                Some(format!("-D{name} (environment {variable}) has no effect: {instead}"))
            },
        )
    }
}

fn unquoted(text: &str) -> &str {
    ['"', '\'']
        .iter()
        .find_map(|quote| text.strip_prefix(*quote)?.strip_suffix(*quote))
        .unwrap_or(text)
}
