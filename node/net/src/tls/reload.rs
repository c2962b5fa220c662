//! Keeps the stores in use up to date with their files and their dynamic settings. A bad store does
//! not hold back the other one.

use super::clients::Clients;
use super::loaded::{Anchors, Keys, Loaded};
use super::review::{self, Trigger};
use super::settings::Settings;
use super::store::Store;
use anyhow::{Result, anyhow};
use klamm_sys::background;
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::Duration;
use tracing::{info, warn};

/// How often the stores are read.
const INTERVAL: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(super) struct Reloader {
    /// Held during a reload, which may block on files. Connections need only `state`.
    reloading: Mutex<()>,
    state: Mutex<State>,
    clients: Clients,
}

#[derive(Debug)]
struct State {
    loaded: Arc<Loaded>,
    /// Why the stores as they are now are not in use.
    problems: Vec<String>,
    has_invalid_settings: bool,
}

impl Reloader {
    pub(super) fn start(loaded: Arc<Loaded>) -> Arc<Self> {
        log_warnings(&loaded);
        let state = Mutex::new(State { loaded, problems: Vec::new(), has_invalid_settings: false });
        let reloader =
            Arc::new(Self { reloading: Mutex::default(), state, clients: Clients::default() });
        background::spawn(watch(Arc::downgrade(&reloader)));
        reloader
    }

    pub(super) fn current(&self) -> Arc<Loaded> {
        Arc::clone(&self.state().loaded)
    }

    pub(super) fn clients(&self) -> &Clients {
        &self.clients
    }

    pub(super) fn has_failed(&self) -> bool {
        let state = self.state();
        state.has_invalid_settings || !state.problems.is_empty()
    }

    pub(super) fn apply(&self, settings: Result<Settings>) -> Result<()> {
        self.state().has_invalid_settings = settings.is_err();
        let current = self.current();
        let listener = current.settings().listener_name();
        self.reload(Some(
            settings
                .inspect_err(|why| warn!(listener, "keeping the TLS settings in use: {why:#}"))?,
        ))
    }

    fn reload(&self, settings: Option<Settings>) -> Result<()> {
        let _reloading = self.reloading.lock().expect("the lock is not poisoned");
        let (current, mut problems) = (self.current(), Vec::new());
        let trigger = if settings.is_some() { Trigger::DynamicConfig } else { Trigger::File };
        let settings = settings.map_or_else(|| Arc::clone(current.settings()), Arc::new);
        let new = next(&current, &settings, trigger, &mut problems).unwrap_or_else(|why| {
            problems.push(format!("keeping the key store and the trust store in use: {why:#}"));
            Arc::clone(&current)
        });
        let logged = {
            let mut state = self.state();
            state.loaded = Arc::clone(&new);
            std::mem::replace(&mut state.problems, problems.clone())
        };
        log_change(&current, &new);
        self.clients.verify(&new);
        problems
            .iter()
            .filter(|why| !logged.contains(why))
            .for_each(|why| warn!(listener = settings.listener_name(), "{why}"));
        if problems.is_empty() { Ok(()) } else { Err(anyhow!(problems.join("; "))) }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("the lock is not poisoned")
    }
}

/// The version to use from now on.
fn next(
    current: &Arc<Loaded>,
    settings: &Arc<Settings>,
    trigger: Trigger,
    problems: &mut Vec<String>,
) -> Result<Arc<Loaded>> {
    let kept = |store, why| {
        format!("keeping the {store} in use, because the new one is rejected: {why:#}")
    };
    let (same_key_store, same_trust_store) =
        (current.keys().is_from(settings), current.anchors().is_from(settings));
    let keys = Keys::open(settings, Some(current.keys())).unwrap_or_else(|why| {
        problems.push(kept("key store", why));
        Arc::clone(current.keys())
    });
    let anchors = Anchors::open(settings, Some(current.anchors())).unwrap_or_else(|why| {
        // The previous store may have an authority that the new settings were meant to remove.
        problems.push(if same_trust_store {
            kept("trust store", why)
        } else {
            format!("trusting no certificate for now: {why:#}")
        });
        if same_trust_store { Arc::clone(current.anchors()) } else { Anchors::none() }
    });
    // A store that new settings name is used as it would be after a restart. It was reviewed when
    // the settings were requested.
    let (old_keys, old_anchors) = (
        if same_key_store { current.keys() } else { &keys },
        if same_trust_store { current.anchors() } else { &anchors },
    );
    let mut accepted = current.with(settings, old_keys, old_anchors)?;
    let change = |from: &Arc<Loaded>, keys, anchors| {
        let new = from.with(settings, keys, anchors)?;
        if Arc::ptr_eq(from, &new) {
            Ok(new)
        } else {
            review::check_change(from, &new, trigger).map(|()| new)
        }
    };
    if let Ok(both) = change(&accepted, &keys, &anchors) {
        return Ok(both);
    }
    match change(&accepted, old_keys, &anchors) {
        Ok(new) => accepted = new,
        Err(why) => problems.push(kept("trust store", why)),
    }
    Ok(change(&accepted, &keys, accepted.anchors()).unwrap_or_else(|why| {
        problems.push(kept("key store", why));
        Arc::clone(&accepted)
    }))
}

fn log_change(old: &Loaded, new: &Loaded) {
    let settings = new.settings();
    let has_new_anchors =
        !Arc::ptr_eq(old.anchors(), new.anchors()) && new.anchors().is_from(settings);
    let keys = settings.key_store.iter().filter(|_| !Arc::ptr_eq(old.keys(), new.keys()));
    let anchors =
        settings.trust_store.iter().chain(&settings.revocation_lists).filter(|_| has_new_anchors);
    let names: Vec<_> = keys.chain(anchors).map(Store::name).collect();
    if !names.is_empty() {
        info!(listener = settings.listener_name(), "reloaded {}", names.join(" and "));
        log_warnings(new);
    }
}

fn log_warnings(loaded: &Loaded) {
    review::warnings(loaded)
        .iter()
        .for_each(|why| warn!(listener = loaded.settings().listener_name(), "{why}"));
}

/// Compares contents, not times: that also notices a replaced symbolic link, which is how
/// Kubernetes updates a secret.
async fn watch(reloader: Weak<Reloader>) {
    loop {
        tokio::time::sleep(INTERVAL).await;
        let Some(reloader) = reloader.upgrade() else { return };
        drop(tokio::task::spawn_blocking(move || reloader.reload(None)).await);
    }
}
