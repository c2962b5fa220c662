//! Builds the rustls configurations from one version of the stores.

use super::identity;
use super::principal::distinguished_name;
use super::settings::{ClientAuth, Settings, Verify};
use super::store::Store;
use super::trust::{Trust, names_host, parse};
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
    /// The checks that the certificate fails, each with a message.
    defects: Vec<(Check, String)>,
}

/// What peers check of a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Check {
    Validity,
    Issuer,
    Host,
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
        let (mut client, server, defects) = if let Some(store) = key_store {
            let own = identity::find(store.open(&files.0[0])?, provider).map_err(|why| format!("{}: {why}", store.name()))?;
            expiries.extend(own.cert.iter().filter_map(|der| expiry("keystore", der)));
            let defects =
                defects(&own, &trust, settings).into_iter().map(|(check, why)| (check, format!("{}: {why}", store.name()))).collect();
            let own = Arc::new(SingleCertAndKey::from(own));
            (client.with_client_cert_resolver(own.clone()), Some(server(settings, trust, own)?), defects)
        } else {
            (client.with_no_client_auth(), None, Vec::new())
        };
        client.resumption = Resumption::disabled();
        Ok(Self { files, server, client: Arc::new(client), expiries, defects })
    }

    /// The defects to report at startup. Only other nodes are known to use this node's trust store.
    pub(super) fn warnings(&self, settings: &Settings) -> impl Iterator<Item = &String> {
        let is_between_nodes = is_between_nodes(settings);
        self.defects.iter().filter(move |(check, _)| *check != Check::Issuer || is_between_nodes).map(|(_, why)| why)
    }

    /// A check that these stores fail and the `current` ones pass; expired ones pass none.
    ///
    /// A listener for clients may stop trusting the issuer of its own certificate.
    pub(super) fn regression(&self, current: &Self, settings: &Settings) -> Option<String> {
        let needs_issuer = is_between_nodes(settings) || self.files.0[0] != current.files.0[0];
        let is_new = |check| current.defects.iter().all(|(old, _)| ![check, Check::Validity].contains(old));
        self.defects.iter().find(|(check, _)| is_new(*check) && (*check != Check::Issuer || needs_issuer)).map(|(_, why)| why.clone())
    }
}

fn is_between_nodes(settings: &Settings) -> bool {
    settings.usage.as_ref().is_some_and(|usage| usage.is_between_nodes)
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

fn defects(own: &CertifiedKey, trust: &Trust, settings: &Settings) -> Vec<(Check, String)> {
    let Some((certificate, intermediates)) = own.cert.split_first() else { return Vec::new() };
    if let Some(validity) = parse(certificate).map(|it| it.validity().clone()).filter(|validity| !validity.is_valid()) {
        let why =
            format!("the certificate is expired or not yet valid: it is valid only from {} to {}", validity.not_before, validity.not_after);
        return vec![(Check::Validity, why)];
    }
    let Some(usage) = &settings.usage else { return Vec::new() };
    let issuer = trust.verify_issuer(certificate, intermediates, UnixTime::now()).err();
    let host = usage.host.as_deref().filter(|_| settings.verify == Verify::ChainAndHost).filter(|host| !names_host(certificate, host));
    let issuer = issuer.map(|why| (Check::Issuer, format!("this node's trust store does not accept the certificate: {why}")));
    issuer
        .into_iter()
        .chain(host.map(|host| (Check::Host, format!("the certificate does not name the advertised host {host:?}"))))
        .collect()
}
