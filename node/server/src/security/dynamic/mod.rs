//! Dynamic TLS configs (KIP-226): validates a requested change, and applies the committed configs
//! to listeners and outgoing connections.
//!
//! A node starts with the configs in its own copy of the metadata log (`startup`), which it needs
//! to reach the controllers. Its listeners for clients wait until it has caught up (`gate`). Stores
//! are read on other threads, so the driver never waits for them.

mod configs;
mod gate;
mod startup;

pub(super) use configs::Configs;
pub(crate) use gate::Gate;

use super::Security;
use anyhow::{Context as _, Result, anyhow, bail};
use configs::{CLIENT_AUTH, Effect, applied, of_listener, overlay, stored};
use klamm_core::broker::View;
use klamm_metadata::controller::image::Resource;
use klamm_net::config::scope::Scope;
use klamm_net::config::{Config, listeners};
use klamm_net::tls::Tls;
use klamm_protocol::id::Offset;
use klamm_sys::blocking;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Semaphore, watch};
use tokio::time::timeout;
use tracing::{error, info, warn};

/// The interval between attempts to apply configs.
const RETRY: Duration = Duration::from_secs(2);
/// How long a request waits for its validation.
const VALIDATION_MAX: Duration = Duration::from_secs(20);

/// The driver's handle.
pub(crate) struct DynamicSecurity {
    targets: Arc<Targets>,
    /// The metadata offset at which the configs were last read.
    seen: Option<Offset>,
    /// This node's security configs, once it has caught up.
    committed: watch::Sender<Option<Configs>>,
    gate: watch::Sender<gate::State>,
    /// One validation runs at a time, so a store that blocks its reader takes only one thread.
    validating: Arc<Semaphore>,
}

/// What the configs apply to.
struct Targets {
    /// Without dynamic configs.
    config: Config,
    /// By the name of a listener that this node has, or connects to.
    tls: BTreeMap<String, Tls>,
}

impl DynamicSecurity {
    pub(crate) fn start(config: &Config, security: &Security) -> Self {
        let controller =
            listeners::controller_names(&config.given).into_iter().next().unwrap_or_default();
        let outgoing = [
            (&config.listeners.inter_broker, security.to_brokers().tls()),
            (&controller, security.to_controllers().tls()),
        ];
        let all = security
            .listeners()
            .iter()
            .map(|listener| (&listener.name, listener.tls.as_ref()))
            .chain(outgoing);
        let tls = all.filter_map(|(name, tls)| Some((name.clone(), tls?.clone()))).collect();
        let targets = Arc::new(Targets { config: config.clone(), tls });
        let (committed, gate) =
            (watch::Sender::new(None), watch::Sender::new(gate::State::default()));
        if !targets.tls.is_empty() {
            tokio::spawn(follow(
                Arc::clone(&targets),
                security.0.dynamic.clone(),
                committed.subscribe(),
                gate.clone(),
            ));
        }
        Self { targets, seen: None, committed, gate, validating: Arc::new(Semaphore::new(1)) }
    }

    pub(crate) fn gate(&self, is_for_quorum: bool) -> Gate {
        Gate::new(self.gate.subscribe(), is_for_quorum)
    }

    /// Call it before the effects of each input, so that no client learns of a change and then
    /// connects with the previous settings.
    pub(crate) fn refresh(&mut self, view: View<'_>) {
        if !view.is_caught_up() || self.seen.replace(view.applied()) == Some(view.applied()) {
            return;
        }
        let configs = Some(stored(view.image(), &Resource::broker(view.id())));
        if configs != *self.committed.borrow() {
            Security::ignored_configs(&self.targets.config, view.image())
                .iter()
                .for_each(|line| warn!("{line}"));
            self.gate.send_modify(|gate| {
                gate.is_current = false;
                self.committed.send_replace(configs);
            });
        }
    }

    /// Decides whether the node could have these security configs instead of its current ones.
    pub(crate) fn validate(&self, requested: Configs) -> impl Future<Output = Result<()>> + use<> {
        let (targets, validating) = (Arc::clone(&self.targets), Arc::clone(&self.validating));
        let current = self.committed.borrow().clone();
        let validation = async move {
            let current =
                current.context("this node has not caught up with the metadata log yet")?;
            let permit = validating.acquire_owned().await;
            blocking::run(move || (targets.validate(current, requested), permit).0).await?
        };
        async move {
            timeout(VALIDATION_MAX, validation)
                .await
                .unwrap_or_else(|_| Err(anyhow!("timed out reading the stores")))
        }
    }
}

impl Targets {
    fn validate(&self, current: Configs, requested: Configs) -> Result<()> {
        for (name, value) in
            requested.iter().filter(|(name, value)| current.get(*name) != Some(value))
        {
            let effect = Effect::of(&self.config, (name, value), true);
            // As in a file, a request for client certificates must not be lost to a misspelled
            // listener.
            if effect == Effect::Conflict
                || (effect == Effect::Inactive && name.ends_with(CLIENT_AUTH))
            {
                bail!(effect.explain(name).unwrap_or_default());
            }
        }
        // Operators set the same values again after they have replaced a store's file.
        let current =
            if current == requested { Configs::new() } else { applied(&self.config, current) };
        let requested = applied(&self.config, requested);
        let given = overlay(&self.config, &requested)?.given;
        self.changed(&current, &requested).try_for_each(|name| {
            self.tls[name]
                .validate(&Scope::listener(&given, name))
                .with_context(|| format!("listener {name}"))
        })
    }

    /// The listeners for which the two sets of configs differ.
    fn changed(&self, before: &Configs, after: &Configs) -> impl Iterator<Item = &String> {
        self.tls.keys().filter(move |name| of_listener(before, name).ne(of_listener(after, name)))
    }

    fn apply(&self, listener: &str, configs: &Configs) -> Result<()> {
        let own = of_listener(configs, listener)
            .map(|(name, value)| (name.clone(), value.clone()))
            .collect();
        self.tls[listener].apply(&Scope::listener(&overlay(&self.config, &own)?.given, listener))
    }
}

/// Applies each change of the committed configs, and retries what fails.
async fn follow(
    targets: Arc<Targets>,
    mut current: Configs,
    mut committed: watch::Receiver<Option<Configs>>,
    gate: watch::Sender<gate::State>,
) {
    let mut is_first = true;
    while timeout(RETRY, committed.changed()).await.unwrap_or(Ok(())).is_ok() {
        let Some(configs) = committed.borrow_and_update().clone() else { continue };
        let before = std::mem::replace(&mut current, applied(&targets.config, configs));
        let mut failed = gate.borrow().failed.clone();
        let mut due = failed.clone();
        due.extend(targets.changed(&before, &current).cloned());
        for listener in &due {
            let (targets, name, configs) =
                (Arc::clone(&targets), listener.clone(), current.clone());
            match blocking::run(move || targets.apply(&name, &configs))
                .await
                .unwrap_or_else(|error| Err(error.into()))
            {
                Ok(()) => {
                    failed.remove(listener);
                    info!("listener {listener}: applied its dynamic TLS configs");
                }
                Err(why) if failed.insert(listener.clone()) => {
                    error!(
                        "listener {listener}: refusing new connections until its dynamic TLS \
                         configs can be applied: {why:#}"
                    );
                }
                Err(_) => {}
            }
        }
        gate.send_modify(|gate| {
            (gate.is_current, gate.failed) = (matches!(committed.has_changed(), Ok(false)), failed);
            if std::mem::take(&mut is_first) {
                gate.started_stale = due;
            }
        });
    }
}
