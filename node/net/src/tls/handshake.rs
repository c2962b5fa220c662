//! Configures OpenSSL's handshakes, and has `Trust` verify the peer in them.

use super::certificate::Certificate;
use super::ffi::{self, VerifyPeer};
use super::identity::Identity;
use super::profile::Role;
use super::settings::{ClientAuth, Settings, Suites};
use super::trust::{Refusal, Trust};
use klamm_sys::net::encrypted::{Socket, Stream};
use openssl::error::ErrorStack;
use openssl::ex_data::Index;
use openssl::ssl::{
    self, Ssl, SslContext, SslMethod, SslMode, SslOptions, SslRef, SslSessionCacheMode,
    SslVerifyMode, SslVersion,
};
use openssl::stack::StackRef;
use openssl::x509::X509;
use std::ffi::c_int;
use std::io;
use std::net::IpAddr;
use std::sync::{Arc, LazyLock, OnceLock};

const SIGNATURES: &str = "ecdsa_secp256r1_sha256:ecdsa_secp384r1_sha384:ecdsa_secp521r1_sha512:\
                          ed25519:ed448:rsa_pss_rsae_sha256:rsa_pss_rsae_sha384:\
                          rsa_pss_rsae_sha512:rsa_pss_pss_sha256:rsa_pss_pss_sha384:\
                          rsa_pss_pss_sha512:rsa_pkcs1_sha256:rsa_pkcs1_sha384:rsa_pkcs1_sha512";
const GROUPS: &str = "X25519:P-256:P-384:P-521:X448";
/// A longer list of trusted subjects is not sent: Java clients refuse handshake messages of more
/// than 32 KiB.
const SUBJECTS_BYTES_MAX: usize = 32_000;

static PEER: LazyLock<Index<Ssl, Peer>> =
    LazyLock::new(|| Ssl::new_ex_index().expect("OpenSSL can allocate an index"));

/// Starts connections with one version of the settings and stores.
#[derive(Debug)]
pub(super) struct Context {
    openssl: SslContext,
    trust: Arc<Trust>,
    client_auth: ClientAuth,
}

impl Context {
    pub(super) fn new(
        settings: &Settings,
        identity: Option<&Identity>,
        trust: Arc<Trust>,
    ) -> Result<Self, ErrorStack> {
        let (mut builder, Suites { tls13, tls12 }) =
            (SslContext::builder(SslMethod::tls())?, &settings.suites);
        // All algorithms are listed here, and `Trust` has its own level. This one would refuse
        // certificates without a clear cause.
        builder.set_security_level(0);
        builder.set_sigalgs_list(SIGNATURES)?;
        builder.set_groups_list(GROUPS)?;
        builder.set_min_proto_version(Some(if tls12.is_empty() {
            SslVersion::TLS1_3
        } else {
            SslVersion::TLS1_2
        }))?;
        builder.set_max_proto_version(Some(if tls13.is_empty() {
            SslVersion::TLS1_2
        } else {
            SslVersion::TLS1_3
        }))?;
        builder.set_ciphersuites(&tls13.join(":"))?;
        if !tls12.is_empty() {
            builder.set_cipher_list(
                &tls12.iter().map(|suite| ssl::cipher_name(suite)).collect::<Vec<_>>().join(":"),
            )?;
        }
        // Sessions are never resumed, so that each connection is verified against the current
        // stores.
        builder.set_options(
            SslOptions::NO_TICKET | SslOptions::NO_RENEGOTIATION | SslOptions::NO_COMPRESSION,
        );
        builder.set_session_cache_mode(SslSessionCacheMode::OFF);
        builder.set_num_tickets(0)?;
        builder.set_mode(SslMode::RELEASE_BUFFERS | SslMode::NO_AUTO_CHAIN | SslMode::AUTO_RETRY);
        ffi::verify_peers_with::<Peer>(&mut builder);
        if let Some(identity) = identity {
            builder.set_certificate(identity.certificate().x509())?;
            builder.set_private_key(identity.key())?;
            identity.chain()[1..]
                .iter()
                .try_for_each(|issuer| builder.add_extra_chain_cert(issuer.x509().clone()))?;
        }
        if trust.listed().iter().map(|it| it.fields().subject().as_raw().len() + 2).sum::<usize>()
            <= SUBJECTS_BYTES_MAX
        {
            trust.listed().iter().try_for_each(|it| builder.add_client_ca(it.x509()))?;
        }
        Ok(Self { openssl: builder.build(), trust, client_auth: settings.client_auth })
    }

    /// The server's side of a connection, before its handshake.
    pub(super) fn server(&self, socket: Socket) -> io::Result<Stream> {
        let mut connection = self.connection(None)?;
        connection.set_verify(match self.client_auth {
            ClientAuth::None => SslVerifyMode::NONE,
            ClientAuth::Requested => SslVerifyMode::PEER,
            ClientAuth::Required => SslVerifyMode::PEER | SslVerifyMode::FAIL_IF_NO_PEER_CERT,
        });
        connection.set_accept_state();
        Stream::new(connection, socket)
    }

    /// The client's side of a connection to `host`, before its handshake.
    pub(super) fn client(&self, host: &str, socket: Socket) -> io::Result<Stream> {
        let mut connection = self.connection(Some(host.to_owned()))?;
        connection.set_verify(SslVerifyMode::PEER);
        if host.parse::<IpAddr>().is_err() && !host.contains('\0') {
            connection.set_hostname(host.trim_end_matches('.'))?;
        }
        connection.set_connect_state();
        Stream::new(connection, socket)
    }

    fn connection(&self, host: Option<String>) -> Result<Ssl, ErrorStack> {
        let mut connection = Ssl::new(&self.openssl)?;
        connection.set_ex_data(
            *PEER,
            Peer { trust: Arc::clone(&self.trust), host, refusal: OnceLock::new() },
        );
        Ok(connection)
    }
}

/// Does the handshake. If the peer's certificate is refused, the error contains the `Refusal`.
pub(super) async fn complete(stream: &mut Stream) -> io::Result<()> {
    let Err(error) = stream.handshake().await else { return Ok(()) };
    let refusal = stream.connection().ex_data(*PEER).and_then(|peer| peer.refusal.get());
    Err(refusal
        .map_or(error, |refusal| io::Error::new(io::ErrorKind::InvalidData, refusal.clone())))
}

/// The other side of one connection.
struct Peer {
    trust: Arc<Trust>,
    /// `None` if it is a client.
    host: Option<String>,
    refusal: OnceLock<Refusal>,
}

impl VerifyPeer for Peer {
    fn verify(connection: &SslRef, presented: &StackRef<X509>) -> c_int {
        let peer = connection.ex_data(*PEER).expect("every connection has it");
        let presented = presented
            .iter()
            .map(Certificate::new)
            .collect::<Result<Vec<_>, _>>()
            .map_err(Refusal::from);
        let verdict = presented.and_then(|presented| match &peer.host {
            Some(host) => peer.trust.verify_server(host, &presented),
            None => peer.trust.verify_path(&presented, Role::Client).map(drop),
        });
        // An anchor that did not fit leaves errors in the thread's queue, which would fail the
        // handshake.
        drop(ErrorStack::get());
        verdict.map_or_else(
            |refusal| peer.refusal.get_or_init(|| refusal).code(),
            |()| openssl_sys::X509_V_OK,
        )
    }
}
