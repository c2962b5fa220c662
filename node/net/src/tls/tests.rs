//! Dynamic settings and the stream, on loopback. `jepsen/system/verdicts` compares certificates and
//! stores with Kafka.

use super::*;
use crate::config::given::Given;
use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DnType, ExtendedKeyUsagePurpose, IsCa,
    KeyPair,
};
use std::io::IoSlice;
use tokio::net::{TcpListener, TcpStream};

type Authority = CertifiedIssuer<'static, KeyPair>;

fn params(name: &str) -> CertificateParams {
    let mut params =
        CertificateParams::new(["localhost".to_owned(), "kafka.1".to_owned()]).unwrap();
    params.distinguished_name.push(DnType::CommonName, name);
    params
}

fn authority(name: &str) -> Authority {
    let mut params = params(name);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap()
}

/// Mutual TLS with a new key.
fn properties(own: &CertificateParams, issuer: &Authority, trusted: &[&Authority]) -> Given {
    let (key, mut given) = (KeyPair::generate().unwrap(), Given::default());
    given.fallback("ssl.client.auth", "required".to_owned());
    given.fallback("ssl.keystore.key", key.serialize_pem());
    given.fallback("ssl.keystore.certificate.chain", own.signed_by(&key, issuer).unwrap().pem());
    given.fallback("ssl.truststore.certificates", trusted.iter().map(|it| it.pem()).collect());
    given
}

fn with(mut given: Given, options: &[&str]) -> Given {
    options.iter().for_each(|option| given.option(option).unwrap());
    given
}

fn listener(given: &Given, is_between_nodes: bool) -> Tls {
    Tls::of_listener(
        &Scope::global(given),
        Protocol::Ssl,
        Usage { is_between_nodes, ..Usage::default() },
    )
    .unwrap()
}

/// The client's and the server's side.
async fn connect(client: &Tls, server: &Tls) -> io::Result<(Stream, Stream)> {
    let port = TcpListener::bind("127.0.0.1:0").await?;
    let mut stream = client
        .0
        .current()
        .context()
        .client("kafka.1", Socket::new(TcpStream::connect(port.local_addr()?).await?))?;
    let accepted = Socket::new(port.accept().await?.0);
    let served = async { server.handshake(accepted).await.map(|(stream, _)| stream) };
    tokio::try_join!(async move { handshake::complete(&mut stream).await.map(|()| stream) }, served)
}

#[test]
fn a_change_that_other_nodes_would_refuse_is_invalid() {
    let (old, new, node) = (authority("old"), authority("new"), params("node"));
    let start = properties(&node, &old, &[&old]);
    let (between_nodes, for_clients) = (listener(&start, true), listener(&start, false));
    let (mut server_only, mut fewer_names) = (node.clone(), node.clone());
    server_only.extended_key_usages.push(ExtendedKeyUsagePurpose::ServerAuth);
    fewer_names.subject_alt_names.pop();
    let (renamed, fewer_names) =
        (properties(&params("Node"), &old, &[&old]), properties(&fewer_names, &old, &[&old]));
    // The cause on a listener between nodes, and whether a listener for clients accepts the change.
    for (given, cause, suits_clients) in [
        (properties(&node, &old, &[&old, &new]), None, true),
        (properties(&server_only, &old, &[&old]), Some("lacks clientAuth"), true),
        (properties(&node, &old, &[&new]), Some("trust store does not accept"), true),
        (properties(&node, &new, &[&old]), Some("trust store does not accept"), true),
        (properties(&node, &new, &[&old, &new]), Some("first trust both"), true),
        (renamed.clone(), Some("the subject changes"), false),
        (with(renamed, &["ssl.allow.dn.changes=true"]), None, true),
        (fewer_names.clone(), Some("kafka.1"), false),
        (with(fewer_names, &["ssl.allow.san.changes=true"]), None, true),
        (
            with(start.clone(), &["ssl.truststore.location=other.pem"]),
            Some("cannot be combined"),
            false,
        ),
        (
            with(start.clone(), &["ssl.truststore.certificates="]),
            Some("any public certificate"),
            false,
        ),
    ] {
        let error =
            between_nodes.validate(&Scope::global(&given)).err().map(|why| format!("{why:#}"));
        assert!(
            error
                .as_ref()
                .map_or(cause.is_none(), |error| cause.is_some_and(|it| error.contains(it))),
            "{error:?}, not {cause:?}"
        );
        assert_eq!(
            for_clients.validate(&Scope::global(&given)).is_ok(),
            suits_clients,
            "{cause:?}"
        );
    }
}

#[tokio::test]
async fn applied_settings_never_fall_back_to_the_previous_trust_store() {
    let (kept, removed, node) = (authority("kept"), authority("removed"), params("node"));
    let server = listener(&properties(&node, &kept, &[&kept, &removed]), true);
    let [good, bad] = [&kept, &removed].map(|it| {
        Tls::of_client(&Scope::global(&properties(&params("user"), it, &[&kept]))).unwrap()
    });
    let admitted =
        async || [connect(&good, &server).await.is_ok(), connect(&bad, &server).await.is_ok()];
    assert_eq!(admitted().await, [true, true]);

    let narrowed = properties(&params("renamed"), &kept, &[&kept]);
    let unreadable = with(
        narrowed.clone(),
        &["ssl.truststore.certificates=", "ssl.truststore.location=missing.pem"],
    );
    assert!(
        format!("{:#}", server.apply(&Scope::global(&unreadable)).unwrap_err())
            .contains("trusting no certificate")
    );
    assert_eq!((admitted().await, server.status().1), ([false, false], true));

    let bad_key = with(narrowed.clone(), &["ssl.keystore.key=x"]);
    assert!(
        format!("{:#}", server.apply(&Scope::global(&bad_key)).unwrap_err())
            .contains("keeping the key store")
    );
    assert_eq!(admitted().await, [true, false]);

    server.apply(&Scope::global(&narrowed)).unwrap();
    let (expiries, has_failed) = server.status();
    assert!(!has_failed && expiries.iter().any(|it| it.subject == "CN=renamed"));
}

#[tokio::test]
async fn a_node_cannot_turn_off_verification_with_librdkafkas_key() {
    let (own, other) = (authority("own"), authority("other"));
    let server = listener(&properties(&params("node"), &other, &[&own]), false);
    let given = with(
        properties(&params("node"), &own, &[&own]),
        &["enable.ssl.certificate.verification=false"],
    );
    for node in [listener(&given, true), Tls::of_client(&Scope::global(&given)).unwrap()] {
        assert!(Tls::is_unknown_issuer(&connect(&node, &server).await.unwrap_err()));
    }
    connect(&Tls::of_client_file(&Scope::global(&given)).unwrap(), &server).await.unwrap();
}

#[tokio::test]
async fn pieces_of_any_size_arrive_in_order_in_both_directions() {
    let ca = authority("ca");
    let data = (0..=250).collect::<Vec<u8>>().repeat(50_000);
    let exchange = async |stream| {
        let (mut reader, mut writer) = tokio::io::split::<Stream>(stream);
        let (mut rest, mut received) = (&data[..], Vec::new());
        let sizes = [1, 0, 16_384, 5, 200_000, 16_383, 700].into_iter().cycle();
        let mut pieces: Vec<_> =
            sizes.map_while(|size| rest.split_off(..size).map(IoSlice::new)).collect();
        pieces.push(IoSlice::new(rest));
        let send = async {
            let mut pieces = &mut pieces[..];
            while !pieces.is_empty() {
                let len = writer.write_vectored(pieces).await?;
                IoSlice::advance_slices(&mut pieces, len);
            }
            writer.shutdown().await
        };
        tokio::try_join!(send, reader.read_to_end(&mut received)).unwrap();
        assert!(received == data);
    };
    for version in ["ssl.enabled.protocols=TLSv1.2", "ssl.enabled.protocols=TLSv1.3"] {
        let node = listener(&with(properties(&params("node"), &ca, &[&ca]), &[version]), true);
        let (client, server) = connect(&node, &node).await.unwrap();
        assert!(version.ends_with(client.connection().version_str()));
        tokio::join!(exchange(client), exchange(server));
    }
}
