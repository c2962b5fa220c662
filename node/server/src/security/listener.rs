//! The TLS and SASL settings of one listener.

use crate::security::audit::Refusals;
use anyhow::Result;
use klamm_metadata::security::Secret;
use klamm_metadata::security::sasl::{self, Mechanism};
use klamm_net::config::given::Given;
use klamm_net::config::jaas::{self, Options};
use klamm_net::config::protocol::{Protocol, Usage};
use klamm_net::config::scope::Scope;
use klamm_net::connector::Credentials;
use klamm_net::distrust::Distrust;
use klamm_net::oauth::Validator;
use klamm_net::tls::Tls;
use klamm_sys::net::{Reader, Writer};
use std::net::IpAddr;
use std::time::Duration;

const MECHANISMS: &str = "sasl.enabled.mechanisms";

/// The security settings of one listener.
#[derive(Debug)]
pub struct Listener {
    /// The listener's name.
    pub name: String,
    /// `None` without encryption.
    pub tls: Option<Tls>,
    /// `None` without SASL.
    pub sasl: Option<Sasl>,
    /// Its failed handshakes.
    pub refusals: Refusals,
}

/// The SASL settings of one listener.
#[derive(Debug)]
pub struct Sasl {
    /// The enabled mechanisms.
    pub mechanisms: Vec<Mechanism>,
    /// What the core needs to authenticate clients.
    pub core: sasl::Listener,
    /// There is one if OAUTHBEARER is enabled.
    pub validator: Option<Validator>,
    /// `sasl.server.max.receive.size`
    pub(crate) frame_bytes_max: usize,
}

impl Listener {
    pub(super) fn load(given: &Given, usage: &Usage) -> Result<Self> {
        let name = &usage.name;
        let (protocol, scope) = (Protocol::of_listener(given, name), Scope::listener(given, name));
        let tls = protocol
            .has_tls()
            .then(|| Tls::of_listener(&scope, protocol, usage.clone()))
            .transpose()?;
        let sasl = protocol.has_sasl().then(|| Sasl::load(&scope)).transpose()?;
        Ok(Self { name: name.clone(), tls, sasl, refusals: Refusals::default() })
    }

    /// Does the TLS handshake, if there is one. Also returns the user that the client's certificate
    /// names. `None` if it fails.
    pub(crate) async fn accept(
        &self,
        reader: Reader,
        writer: Writer,
        ip: IpAddr,
    ) -> Option<(Reader, Writer, Option<String>, Distrust)> {
        let Some(tls) = &self.tls else { return Some((reader, writer, None, Distrust::default())) };
        Box::pin(tls.accept(reader, writer))
            .await
            .inspect_err(|error| self.refusals.handshake_failed(&self.name, ip, error))
            .ok()
    }
}

impl Sasl {
    fn load(scope: &Scope<'_>) -> Result<Self> {
        if scope.get("delegation.token.secret.key").is_some() {
            return Err(scope.error(
                "delegation.token.secret.key",
                "delegation tokens are not supported; remove the key",
            ));
        }
        let mechanisms = scope
            .list(MECHANISMS)
            .into_iter()
            .map(|name| Credentials::mechanism(scope, MECHANISMS, name));
        let mechanisms = mechanisms.collect::<Result<Vec<_>, _>>()?;
        let (mut core, mut validator) = (sasl::Listener::default(), None);
        for &mechanism in &mechanisms {
            let scope = scope.mechanism(mechanism);
            scope.refuse_classes(&["sasl.server.callback.handler.class", "sasl.login.class"])?;
            let options = Options::read(&scope)?;
            core.enable(
                mechanism,
                Some(scope.number("connections.max.reauth.ms")?)
                    .filter(|ms| *ms > 0)
                    .map(Duration::from_millis),
            );
            if mechanism == Mechanism::OAuthBearer {
                validator = Some(Validator::new(&scope)?);
            } else if mechanism == Mechanism::Plain {
                if options.is_missing() {
                    let example =
                        format!(r#"{} required user_NAME="PASSWORD";"#, jaas::module(mechanism));
                    let places = "in this key, or in the section KafkaServer of a JAAS file that \
                                  KAFKA_OPTS names";
                    return Err(
                        options.error(format!("list the users of PLAIN {places}, as in {example}"))
                    );
                }
                options
                    .plain_users()
                    .into_iter()
                    .for_each(|(user, password)| core.add_plain_user(user, &Secret::new(password)));
            }
        }
        let frame_bytes_max =
            usize::try_from(scope.number("sasl.server.max.receive.size")?).unwrap_or(usize::MAX);
        Ok(Self { mechanisms, core, validator, frame_bytes_max })
    }
}
