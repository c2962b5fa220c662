//! One version of the settings and stores, opened and ready for connections.

use super::certificate::Certificate;
use super::handshake::Context;
use super::identity::Identity;
use super::settings::{Settings, Verify};
use super::store::Store;
use super::trust::Trust;
use anyhow::{Context as _, Result, anyhow};
use klamm_metadata::security::Secret;
use std::fmt::Display;
use std::sync::Arc;

/// When a certificate expires.
#[derive(Clone, Debug)]
pub struct Expiry {
    /// `keystore` or `truststore`.
    pub store: &'static str,
    /// The certificate's subject name.
    pub subject: String,
    /// Seconds since 1970.
    pub at: i64,
}

/// An opened key store, and what it was opened from.
#[derive(Debug)]
pub(super) struct Keys {
    store: Option<Store>,
    bytes: Vec<Secret>,
    identity: Option<Identity>,
}

impl Keys {
    /// Returns `current` itself if nothing has changed.
    pub(super) fn open(settings: &Settings, current: Option<&Arc<Self>>) -> Result<Arc<Self>> {
        let bytes = read(settings.key_store.as_ref())?;
        if let Some(current) =
            current.filter(|current| current.is_from(settings) && current.bytes == bytes)
        {
            return Ok(Arc::clone(current));
        }
        let identity =
            settings.key_store.as_ref().map(|store| store.identity(&bytes)).transpose()?;
        Ok(Arc::new(Self { store: settings.key_store.clone(), bytes, identity }))
    }

    pub(super) fn is_from(&self, settings: &Settings) -> bool {
        self.store == settings.key_store
    }
}

/// An opened trust store with its revocation lists, and what they were opened from.
#[derive(Debug)]
pub(super) struct Anchors {
    /// `None` if the store could not be opened.
    origin: Option<(Option<Store>, Verify)>,
    bytes: [Vec<Secret>; 2],
    trust: Arc<Trust>,
}

impl Anchors {
    /// Returns `current` itself if nothing has changed.
    pub(super) fn open(settings: &Settings, current: Option<&Arc<Self>>) -> Result<Arc<Self>> {
        let (store, lists) = (settings.trust_store.as_ref(), settings.revocation_lists.as_ref());
        let bytes = [read(store)?, read(lists)?];
        if let Some(current) =
            current.filter(|current| current.is_from(settings) && current.bytes == bytes)
        {
            return Ok(Arc::clone(current));
        }
        let listed = store.map(|store| store.trusted(&bytes[0])).transpose()?;
        let lists = lists.map_or(Ok(Vec::new()), |store| store.revocation_lists(&bytes[1]))?;
        let trust = Arc::new(Trust::of(listed, lists, settings.verify));
        Ok(Arc::new(Self { origin: Some((store.cloned(), settings.verify)), bytes, trust }))
    }

    /// Trusts no certificate.
    pub(super) fn none() -> Arc<Self> {
        let trust = Arc::new(Trust::of(Some(Vec::new()), Vec::new(), Verify::ChainAndHost));
        Arc::new(Self { origin: None, bytes: Default::default(), trust })
    }

    pub(super) fn is_from(&self, settings: &Settings) -> bool {
        self.origin.as_ref().is_some_and(|(store, verify)| {
            *store == settings.trust_store && *verify == settings.verify
        })
    }
}

fn read(store: Option<&Store>) -> Result<Vec<Secret>> {
    store.map_or(Ok(Vec::new()), Store::read)
}

#[derive(Debug)]
pub(super) struct Loaded {
    settings: Arc<Settings>,
    keys: Arc<Keys>,
    anchors: Arc<Anchors>,
    context: Context,
}

impl Loaded {
    /// Reads both stores, as at startup.
    pub(super) fn open(settings: Settings) -> Result<Arc<Self>> {
        let (keys, anchors) = (Keys::open(&settings, None)?, Anchors::open(&settings, None)?);
        let loaded = Self::new(&Arc::new(settings), &keys, &anchors)?;
        match loaded.why_empty() {
            Some(why) if loaded.settings.needs_trust() => Err(anyhow!(why)),
            _ => Ok(loaded),
        }
    }

    fn new(
        settings: &Arc<Settings>,
        keys: &Arc<Keys>,
        anchors: &Arc<Anchors>,
    ) -> Result<Arc<Self>> {
        let context = Context::new(settings, keys.identity.as_ref(), Arc::clone(&anchors.trust));
        let context =
            context.context("OpenSSL does not accept the key store or the TLS settings")?;
        Ok(Arc::new(Self {
            settings: Arc::clone(settings),
            keys: Arc::clone(keys),
            anchors: Arc::clone(anchors),
            context,
        }))
    }

    /// Returns this version itself if it already has these parts.
    pub(super) fn with(
        self: &Arc<Self>,
        settings: &Arc<Settings>,
        keys: &Arc<Keys>,
        anchors: &Arc<Anchors>,
    ) -> Result<Arc<Self>> {
        let is_same = Arc::ptr_eq(&self.settings, settings)
            && Arc::ptr_eq(&self.keys, keys)
            && Arc::ptr_eq(&self.anchors, anchors);
        if is_same { Ok(Arc::clone(self)) } else { Self::new(settings, keys, anchors) }
    }

    pub(super) fn settings(&self) -> &Arc<Settings> {
        &self.settings
    }

    pub(super) fn keys(&self) -> &Arc<Keys> {
        &self.keys
    }

    pub(super) fn anchors(&self) -> &Arc<Anchors> {
        &self.anchors
    }

    pub(super) fn identity(&self) -> Option<&Identity> {
        self.keys.identity.as_ref()
    }

    pub(super) fn trust(&self) -> &Trust {
        &self.anchors.trust
    }

    pub(super) fn context(&self) -> &Context {
        &self.context
    }

    /// A message about the key store.
    pub(super) fn about_keys(&self, why: impl Display) -> String {
        format!("{}: {why:#}", self.keys.store.as_ref().map(Store::name).unwrap_or_default())
    }

    /// A message if there is a trust store, and it is empty.
    pub(super) fn why_empty(&self) -> Option<String> {
        self.settings
            .trust_store
            .as_ref()
            .filter(|_| self.trust().listed().is_empty())
            .map(Store::why_empty)
    }

    pub(super) fn expiries(&self) -> Vec<Expiry> {
        let expiry = |store, it: &Certificate| Expiry {
            store,
            subject: it.subject(),
            at: it.fields().validity().not_after.timestamp(),
        };
        let own =
            self.identity().into_iter().flat_map(Identity::chain).map(|it| expiry("keystore", it));
        self.trust().listed().iter().map(|it| expiry("truststore", it)).chain(own).collect()
    }
}
