//! The properties that name the bucket of tiered storage. `klamm_server::remote` validates their
//! values.

use super::given::Given;
use klamm_config::remote::URL;

/// The prefix of the store's options. Their values are secret.
pub const OPTION_PREFIX: &str = "rsm.config.";
/// Kafka's switch for its storage plugins.
pub const ENABLE: &str = "remote.log.storage.system.enable";

/// An empty URL counts as none.
pub fn url(given: &Given) -> Option<&str> {
    given.get(URL).map(str::trim).filter(|url| !url.is_empty())
}

/// The store's options, without their prefix.
#[cfg(feature = "http")]
pub fn options(given: &Given) -> Vec<(String, String)> {
    given
        .iter()
        .filter_map(|(key, value)| {
            Some((key.strip_prefix(OPTION_PREFIX)?.to_owned(), value.to_owned()))
        })
        .collect()
}

/// Why Kafka's switch contradicts the URL, if it does.
pub(super) fn conflict(given: &Given) -> Option<String> {
    let is = |word| given.get(ENABLE).is_some_and(|value| value.eq_ignore_ascii_case(word));
    let why = match url(given) {
        None if is("true") => format!(
            "klamm does not load Kafka's storage plugins; set `{URL}` to name a bucket, or remove \
             the key"
        ),
        Some(_) if is("false") => {
            format!("`{URL}` enables tiered storage; remove one of the two keys")
        }
        None | Some(_) => return None,
    };
    Some(format!("{}: {why}", given.cite(ENABLE)))
}
