//! Builds the rustls configurations from one version of the stores.

use super::identity;
use super::principal::distinguished_name;
use super::settings::{ClientAuth, Settings};
use super::store::Store;
use super::trust::{Trust, parse};
use klamm_core::security::Secret;
use rustls::client::Resumption;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::NoServerSessionStorage;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, ServerConfig};
use std::sync::Arc;

/// The bytes of the key store's sources and of the trust store's.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Files([Vec<Secret>; 2]);

impl Files {
    pub(super) fn read(settings: &Settings) -> Result<Self, String> {
        let read = |store: &Option<Store>| store.as_ref().map_or(Ok(Vec::new()), Store::read);
        Ok(Self([read(&settings.key_store)?, read(&settings.trust_store)?]))
    }
}

/// When a certificate expires.
#[derive(Clone, Debug)]
pub(crate) struct Expiry {
    /// `keystore` or `truststore`.
    pub(crate) store: &'static str,
    pub(crate) subject: String,
    /// Seconds since 1970.
    pub(crate) at: i64,
}

#[derive(Debug)]
pub(super) struct Loaded {
    pub(super) files: Files,
    /// `None` without a key store.
    pub(super) server: Option<Arc<ServerConfig>>,
    pub(super) client: Arc<ClientConfig>,
    pub(super) expiries: Vec<Expiry>,
    /// Why peers will reject the certificate.
    pub(super) defect: Option<String>,
}

impl Loaded {
    /// Sessions are never resumed, so that each connection is verified against the current stores.
    pub(super) fn new(settings: &Settings, files: Files) -> Result<Self, String> {
        let Settings { key_store, trust_store, provider, versions, .. } = settings;
        let trusted = trust_store.as_ref().map(|store| store.open(&files.0[1])).transpose()?.map(|contents| contents.certificates);
        let mut expiries: Vec<Expiry> = trusted.iter().flatten().filter_map(|der| expiry("truststore", der)).collect();
        let trust = Arc::new(Trust::of(trusted, settings.verify));
        if let Some(store) = trust_store.as_ref().filter(|_| trust.is_empty()) {
            return Err(format!("{}: found no certificate", store.name()));
        }
        let client =
            ClientConfig::builder_with_provider(Arc::clone(provider)).with_protocol_versions(versions).map_err(|e| e.to_string())?;
        let client = client.dangerous().with_custom_certificate_verifier(trust.clone());
        let (mut client, server, defect) = if let Some(store) = key_store {
            let own = identity::find(store.open(&files.0[0])?, provider).map_err(|why| format!("{}: {why}", store.name()))?;
            expiries.extend(own.cert.iter().filter_map(|der| expiry("keystore", der)));
            let defect = defect(&own, settings.is_inter_broker.then_some(&trust)).map(|why| format!("{}: {why}", store.name()));
            let own = Arc::new(SingleCertAndKey::from(own));
            (client.with_client_cert_resolver(own.clone()), Some(server(settings, trust, own)?), defect)
        } else {
            (client.with_no_client_auth(), None, None)
        };
        client.resumption = Resumption::disabled();
        Ok(Self { files, server, client: Arc::new(client), expiries, defect })
    }
}

fn server(settings: &Settings, trust: Arc<Trust>, own: Arc<SingleCertAndKey>) -> Result<Arc<ServerConfig>, String> {
    let builder = ServerConfig::builder_with_provider(Arc::clone(&settings.provider));
    let builder = builder.with_protocol_versions(&settings.versions).map_err(|e| e.to_string())?;
    let builder = match settings.client_auth {
        ClientAuth::None => builder.with_no_client_auth(),
        ClientAuth::Requested => builder.with_client_cert_verifier(trust.client_verifier(false)),
        ClientAuth::Required => builder.with_client_cert_verifier(trust.client_verifier(true)),
    };
    let mut config = builder.with_cert_resolver(own);
    (config.session_storage, config.send_tls13_tickets) = (Arc::new(NoServerSessionStorage {}), 0);
    Ok(Arc::new(config))
}

fn expiry(store: &'static str, der: &CertificateDer<'_>) -> Option<Expiry> {
    parse(der).map(|it| Expiry { store, subject: distinguished_name(it.subject()), at: it.validity().not_after.timestamp() })
}

fn defect(own: &CertifiedKey, trust: Option<&Arc<Trust>>) -> Option<String> {
    let (certificate, intermediates) = own.cert.split_first()?;
    let validity = parse(certificate)?.validity().clone();
    if !validity.is_valid() {
        return Some(format!("the certificate is valid only from {} to {}", validity.not_before, validity.not_after));
    }
    let why = trust?.verify_issuer(certificate, intermediates, UnixTime::now()).err()?;
    Some(format!("brokers with this node's trust store do not accept the certificate: {why}"))
}
