//! Reads Burrow's `[tls.NAME]` and `[sasl.NAME]` sections. Their files are read only if another
//! section uses them.

use super::section::Section;
use anyhow::{Context as _, Result, bail};
use klamm_metadata::security::Secret;
use klamm_metadata::security::sasl::{Login, Mechanism};
use klamm_net::connector::Credentials;
use klamm_net::tls::{Settings, Source, Store, Tls, Verify};
use klamm_protocol::collections::SortedMap;
use serde_json::{Value, json};

/// The sections by lowercase name.
pub(super) struct Secured {
    tls: SortedMap<String, TlsSection>,
    sasl: SortedMap<String, SaslSection>,
}

struct TlsSection {
    ca: Option<String>,
    certificate: Option<String>,
    key: Option<String>,
    noverify: bool,
}

struct SaslSection {
    mechanism: String,
    user: Option<String>,
    password: Option<Secret>,
}

impl Secured {
    pub(super) fn read(file: &mut Section<'_>) -> Result<Self> {
        let mut secured = Self { tls: SortedMap::new(), sasl: SortedMap::new() };
        for (name, mut section) in file.modules("tls")? {
            let (ca, certificate, key) =
                (section.text("cafile")?, section.text("certfile")?, section.text("keyfile")?);
            secured.tls.insert(
                name.to_lowercase(),
                TlsSection { ca, certificate, key, noverify: section.flag("noverify")? },
            );
            section.finish()?;
        }
        for (name, mut section) in file.modules("sasl")? {
            let mechanism = section
                .text("mechanism")?
                .unwrap_or_else(|| "PLAIN".to_owned())
                .to_ascii_uppercase();
            let (user, password) =
                (section.text("username")?, section.text("password")?.map(Secret::new));
            secured.sasl.insert(name.to_lowercase(), SaslSection { mechanism, user, password });
            section.ignore(&["handshake-first"]);
            section.finish()?;
        }
        Ok(secured)
    }

    /// Loads a section, and returns it as `/v3/config` shows it too. A server needs a certificate.
    pub(super) fn tls(&self, name: &str, is_server: bool) -> Result<(Tls, Value)> {
        let path = format!("tls.{}", name.escape_debug());
        let TlsSection { ca, certificate, key, noverify } = self
            .tls
            .get(&name.to_lowercase())
            .with_context(|| format!("there is no `[{path}]`"))?;
        let source =
            |key: &str, file: &String| (format!("{path}.{key}"), Source::File(file.into()));
        let key_store = match (certificate, key) {
            (Some(certificate), Some(key)) => {
                Some(Store::new(vec![source("certfile", certificate), source("keyfile", key)]))
            }
            (None, None) if !is_server => None,
            _ => bail!("`[{path}]` needs both `certfile` and `keyfile`"),
        };
        let trust_store = ca.as_ref().map(|file| Store::new(vec![source("cafile", file)]));
        let tls = Tls::new(Settings::new(
            key_store,
            trust_store,
            if *noverify { Verify::Nothing } else { Verify::ChainAndHost },
        ))?;
        let [ca, certificate, key] =
            [ca, certificate, key].map(|file| file.as_deref().unwrap_or_default());
        Ok((
            tls,
            json!({ "name": name, "certfile": certificate, "keyfile": key, "cafile": ca, "noverify": noverify }),
        ))
    }

    /// The login of a section, and the section as `/v3/config` shows it.
    pub(super) fn sasl(&self, name: &str) -> Result<(Credentials, Value)> {
        let path = format!("sasl.{}", name.escape_debug());
        let section = self
            .sasl
            .get(&name.to_lowercase())
            .with_context(|| format!("there is no `[{path}]`"))?;
        let mechanism = Mechanism::named(&section.mechanism)
            .filter(|mechanism| *mechanism != Mechanism::OAuthBearer);
        let mechanism = mechanism.with_context(|| {
            format!("`{path}.mechanism`: expected PLAIN, SCRAM-SHA-256 or SCRAM-SHA-512")
        })?;
        let (user, secret) = section
            .user
            .clone()
            .zip(section.password.clone())
            .with_context(|| format!("`[{path}]` needs `username` and `password`"))?;
        let shown = json!({ "name": name, "handshake-first": true, "username": user });
        Ok((Credentials::password(Login { mechanism, user, secret }), shown))
    }
}
