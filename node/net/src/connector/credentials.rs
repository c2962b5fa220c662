//! What a client or a node logs in with.

use crate::config::jaas::{self, Options};
use crate::config::scope::Scope;
use crate::oauth::TokenSource;
use anyhow::Result;
use klamm_metadata::security::Secret;
use klamm_metadata::security::sasl::{Login, Mechanism, NAME_BYTES_MAX};
use klamm_metadata::security::scram::Scram;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock};

/// What a client logs in with.
#[derive(Debug)]
pub struct Credentials {
    source: Source,
    /// The last salt and iteration count, and the password hashed with them. All brokers have the
    /// same ones.
    salted: Mutex<Option<(Vec<u8>, i32, Secret)>>,
    /// From the second reading of an ambiguous client file, and whether the next login uses them.
    alternative: OnceLock<(Arc<Self>, AtomicBool)>,
}

// It holds only caches, and `Admin`, which contains it, is unwind safe in the released API.
impl std::panic::RefUnwindSafe for Credentials {}

#[derive(Debug)]
enum Source {
    Password(Login),
    Token(Box<TokenSource>),
}

impl Credentials {
    /// For a login with a user name and a password.
    pub fn password(login: Login) -> Self {
        Self::new(Source::Password(login))
    }

    fn new(source: Source) -> Self {
        Self { source, salted: Mutex::default(), alternative: OnceLock::new() }
    }

    pub(super) fn add_alternative(&self, other: &Arc<Self>) {
        self.alternative.get_or_init(|| (Arc::clone(other), false.into()));
    }

    pub(super) fn has_alternative(&self) -> bool {
        self.alternative.get().is_some()
    }

    /// What the next login uses.
    pub(super) fn current(self: &Arc<Self>) -> &Arc<Self> {
        self.alternative
            .get()
            .filter(|(_, is_used)| is_used.load(Ordering::Relaxed))
            .map_or(self, |(other, _)| other)
    }

    pub(super) fn on_rejected(&self, rejected: &Arc<Self>) {
        if let Some((other, is_used)) = self.alternative.get() {
            is_used.store(!Arc::ptr_eq(other, rejected), Ordering::Relaxed);
        }
    }

    /// Reads the keys of Kafka's Java client, or librdkafka's where those are absent.
    pub(super) fn of_client(scope: &Scope<'_>) -> Result<Self> {
        let key = if scope.get("sasl.mechanisms").is_some() {
            "sasl.mechanisms"
        } else {
            "sasl.mechanism"
        };
        Self::read(scope, Self::mechanism(scope, key, scope.text(key))?)
    }

    /// The mechanism with this name, which is the value of `key` or a part of it.
    pub fn mechanism(scope: &Scope<'_>, key: &str, name: &str) -> Result<Mechanism> {
        Mechanism::named(&name.to_ascii_uppercase()).ok_or_else(|| {
            let is_kerberos = name.is_empty() || name.eq_ignore_ascii_case("GSSAPI");
            let why = if is_kerberos {
                "Kerberos (GSSAPI), which is Kafka's default, is not supported"
            } else {
                "unknown mechanism"
            };
            scope.error(
                key,
                format!("{why}; use PLAIN, SCRAM-SHA-256, SCRAM-SHA-512 or OAUTHBEARER"),
            )
        })
    }

    /// Reads the credentials for `mechanism` from the properties.
    pub fn read(scope: &Scope<'_>, mechanism: Mechanism) -> Result<Self> {
        scope.refuse_classes(&[
            "sasl.client.callback.handler.class",
            "sasl.login.callback.handler.class",
            "sasl.login.class",
        ])?;
        if mechanism == Mechanism::OAuthBearer {
            return Ok(Self::new(Source::Token(Box::new(TokenSource::new(scope)?))));
        }
        let options = Options::read(scope)?;
        if options.get("tokenauth").is_some_and(|value| value.eq_ignore_ascii_case("true")) {
            return Err(options.error("delegation tokens are not supported"));
        }
        let get = |name: &str| options.get(name).or(scope.get(&format!("sasl.{name}")));
        let Some((user, password)) =
            get("username").zip(get("password")).filter(|(user, _)| user.len() <= NAME_BYTES_MAX)
        else {
            let example = format!(
                r#"{} required username="NAME" password="PASSWORD";"#,
                jaas::module(mechanism)
            );
            return Err(options.error(format!(
                "expected a login for {}, as in {example} (for kcat: `sasl.username` and \
                 `sasl.password`)",
                mechanism.name()
            )));
        };
        Ok(Self::password(Login {
            mechanism,
            user: user.to_owned(),
            secret: Secret::new(password),
        }))
    }

    pub(super) fn scram_login(&self) -> Option<(&str, Scram)> {
        let Source::Password(Login { mechanism: Mechanism::Scram(scram), user, .. }) = &self.source
        else {
            return None;
        };
        Some((user, *scram))
    }

    pub(super) async fn login(&self) -> Result<Login> {
        match &self.source {
            Source::Password(login) => Ok(login.clone()),
            Source::Token(source) => Ok(Login {
                mechanism: Mechanism::OAuthBearer,
                user: String::new(),
                secret: source.token().await?,
            }),
        }
    }

    /// [`Scram::salt_password`], computed once for each salt.
    pub(super) fn salt_password(
        &self,
        scram: Scram,
        password: &Secret,
        salt: &[u8],
        iterations: i32,
    ) -> Secret {
        let mut last = self.salted.lock().expect("the lock is not poisoned");
        last.take_if(|(last_salt, last_iterations, _)| {
            last_salt != salt || *last_iterations != iterations
        });
        last.get_or_insert_with(|| {
            (salt.to_vec(), iterations, scram.salt_password(password, salt, iterations))
        })
        .2
        .clone()
    }
}
