//! Admits HTTP requests with the node's ACLs and with the logins of its SASL listeners
//! (docs/internals/adr/0032).

use crate::monitoring::http::sender::Login;
use crate::monitoring::http::{Access, Admission, Sender};
use klamm_core::broker::View;
use klamm_metadata::security::acl::Acls;
use klamm_metadata::security::sasl::Mechanism;
use klamm_metadata::security::scram::{Credential, Scram};
use klamm_metadata::security::{Authorizer, Identity, Secret};
use klamm_protocol::id::Offset;
use klamm_protocol::time::Timestamp;
use klamm_server::security::Security;
use std::panic::AssertUnwindSafe;
use std::sync::{Arc, Mutex};

#[derive(Debug, Default)]
pub(super) struct Logins {
    /// The node's own metadata had ACLs at startup.
    had_acls: bool,
    /// The ACLs at a metadata offset. Requests share them, since each copy holds up the broker.
    acls: Mutex<Option<(Offset, Arc<Acls>)>>,
    /// Held while a password is hashed, so that guessing takes at most one core.
    hashing: AssertUnwindSafe<Arc<tokio::sync::Mutex<()>>>,
}

/// What the metadata says at the time of a request.
pub(super) enum Policy {
    Open,
    NotLoaded,
    Acls { authorizer: Authorizer, acls: Arc<Acls>, credentials: Vec<Credential>, now: Timestamp },
}

impl Logins {
    pub(super) fn new(had_acls: bool) -> Self {
        Self { had_acls, ..Self::default() }
    }

    /// Runs on the broker's thread. `user` is the name in the request's login.
    pub(super) fn policy(&self, view: View<'_>, user: Option<&str>) -> Policy {
        if (view.authorizer().is_enabled() || self.had_acls) && !view.is_caught_up() {
            return Policy::NotLoaded;
        }
        if !view.authorizer().is_enabled() {
            return Policy::Open;
        }
        let (security, mut cached) =
            (view.image().security(), self.acls.lock().expect("the lock is not poisoned"));
        cached.take_if(|(offset, _)| *offset != view.applied());
        let (_, acls) =
            cached.get_or_insert_with(|| (view.applied(), Arc::new(security.acls().clone())));
        let credentials = Scram::ALL
            .into_iter()
            .filter_map(|scram| security.credential(user?, scram))
            .cloned()
            .collect();
        Policy::Acls {
            authorizer: view.authorizer().clone(),
            acls: Arc::clone(acls),
            credentials,
            now: view.time_for_tokens(),
        }
    }

    pub(super) async fn admit(
        &self,
        sender: &Sender,
        policy: Policy,
        security: &Security,
        is_broker: bool,
    ) -> Admission {
        let (authorizer, acls, mut credentials, now) = match policy {
            Policy::Open => return Admission::Anonymous(Access::Unrestricted),
            Policy::NotLoaded => {
                return Admission::Anonymous(Access::Unknown(
                    "the node has not loaded the ACLs yet",
                ));
            }
            Policy::Acls { authorizer, acls, credentials, now } => {
                (authorizer, acls, credentials, now)
            }
        };
        let listeners =
            || security.listeners().iter().filter_map(|listener| listener.sasl.as_ref());
        let user = match &sender.login {
            None if sender.is_foreign => return Admission::Anonymous(Access::Nothing),
            None => {
                return Admission::Anonymous(Access::Acls {
                    authorizer,
                    acls,
                    identity: Identity::anonymous(sender.ip),
                });
            }
            Some(Login::Password { user, password }) => {
                // A controller's listeners rarely have SCRAM, although the cluster uses it.
                credentials.retain(|it| {
                    !is_broker
                        || listeners()
                            .any(|sasl| sasl.mechanisms.contains(&Mechanism::Scram(it.scram())))
                });
                let is_plain = !password.expose().is_empty()
                    && listeners().any(|sasl| sasl.core.has_plain_user(user, password));
                (is_plain || self.has_password(credentials, password).await).then(|| user.clone())
            }
            Some(Login::Token(token)) => subject(security, token, now).await,
            Some(Login::Malformed) => None,
        };
        let Some(user) = user else { return Admission::WrongLogin };
        Admission::LoggedIn(Access::Acls {
            authorizer,
            acls,
            identity: Identity::user(&user, sender.ip),
        })
    }

    async fn has_password(&self, credentials: Vec<Credential>, password: &Secret) -> bool {
        let (turn, password) = (Arc::clone(&self.hashing.0).lock_owned().await, password.clone());
        let hash = move || {
            let _turn = turn;
            credentials.iter().any(|credential| credential.has_password(&password))
        };
        tokio::task::spawn_blocking(hash).await.unwrap_or(false)
    }
}

/// The user of a token that one of the listeners accepts.
async fn subject(security: &Security, token: &Secret, now: Timestamp) -> Option<String> {
    for listener in security.listeners() {
        if let Some(validator) = listener.sasl.as_ref().and_then(|sasl| sasl.validator.clone())
            && let Ok(verified) = validator.verify(token.clone(), now).await
        {
            return Some(verified.subject).filter(|subject| !subject.is_empty());
        }
    }
    None
}
