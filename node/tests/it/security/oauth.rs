//! OAUTHBEARER against a mock identity provider, for the node's verification and for the client's
//! token request.

use super::{
    AUTHORIZER, NODE, assert_contains, authority, klamm, read, site_with_certificates, start,
};
use crate::process::{Process, Site};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use klamm::monitoring::http::{self, Answer, Request, StatusCode};
use klamm_sys::clock::Clock;
use ring::rand::SystemRandom;
use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair as _};
use serde_json::{Value, json};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

const MODULE: &str = "org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule required";

struct Provider(EcdsaKeyPair);

impl Provider {
    fn new() -> Self {
        let (algorithm, random) = (&ECDSA_P256_SHA256_FIXED_SIGNING, SystemRandom::new());
        let key = EcdsaKeyPair::generate_pkcs8(algorithm, &random).expect("a key");
        Self(EcdsaKeyPair::from_pkcs8(algorithm, key.as_ref(), &random).expect("a valid key"))
    }

    fn keys(&self) -> Value {
        let (x, y) = self.0.public_key().as_ref()[1..].split_at(32);
        let key = json!({ "kty": "EC", "crv": "P-256", "kid": "1", "x": URL_SAFE_NO_PAD.encode(x), "y": URL_SAFE_NO_PAD.encode(y) });
        json!({ "keys": [{ "kty": "unknown" }, key] })
    }

    /// A token of `ann`, with one claim replaced.
    fn token(&self, algorithm: &str, claim: &str, value: Value) -> String {
        let mut claims = json!({ "sub": "ann", "iat": 0, "iss": "provider", "aud": ["other", "klamm"], "exp": Clock::new().now().wall.0 / 1000 + 3600 });
        claims[claim] = value;
        let signed = [json!({ "alg": algorithm, "kid": "1" }), claims]
            .map(|part| URL_SAFE_NO_PAD.encode(part.to_string()))
            .join(".");
        format!(
            "{signed}.{}",
            URL_SAFE_NO_PAD
                .encode(self.0.sign(&SystemRandom::new(), signed.as_bytes()).expect("a signature"))
        )
    }
}

impl http::Site for Provider {
    async fn answer(&self, request: &Request) -> Answer {
        let body = match (request.path.as_str(), &request.body[..]) {
            ("/keys", _) => self.keys(),
            ("/token", b"grant_type=client_credentials&scope=a%20b") => {
                json!({ "access_token": self.token("ES256", "scope", "a b".into()) })
            }
            _ => return Answer::text(StatusCode::UNAUTHORIZED, ""),
        };
        Answer::text(StatusCode::OK, body.to_string())
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_valid_token_of_the_provider_is_accepted() {
    let (provider, listener) =
        (Arc::new(Provider::new()), tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap());
    let url = format!("http://{}", listener.local_addr().unwrap());
    tokio::spawn(http::serve(listener, provider.clone()));
    let own_token = format!(
        "sasl.oauthbearer.token.endpoint.url={url}/token\nsasl.oauthbearer.scope=a b
         sasl.jaas.config={MODULE} clientId=id clientSecret=hunter2;"
    );
    let properties = format!(
        "{NODE}listener.security.protocol.map=L:SASL_PLAINTEXT\nsasl.enabled.\
         mechanisms=OAUTHBEARER\n{AUTHORIZER}\nsuper.users=User:ann
         sasl.mechanism.inter.broker.protocol=OAUTHBEARER\nsasl.oauthbearer.jwks.endpoint.\
         url={url}/keys\n{own_token}
         sasl.oauthbearer.expected.issuer=provider\nsasl.oauthbearer.expected.audience=klamm"
    );
    let site = Site::new("oauth", properties);
    let (mut node, address) = start(&site);
    let list_users = |properties: &str| {
        site.write(
            "client.properties",
            format!("security.protocol=SASL_PLAINTEXT\nsasl.mechanism=OAUTHBEARER\n{properties}"),
        );
        klamm(&site, &format!("user list -b {address} -F client.properties"), "")
    };
    list_users(&own_token).unwrap();
    assert_contains(
        &list_users(&own_token.replace("a b", "c")).unwrap_err(),
        &["cannot get a token", "401"],
    );

    let from_file = |token: &str| {
        site.write("token", format!("{token}\n"));
        list_users(&format!(
            "sasl.oauthbearer.token.endpoint.url=file://{}",
            site.path("token").display()
        ))
    };
    for other in ["bob", "ann\u{a0}", "\u{3000}ann"] {
        assert_contains(
            &from_file(&provider.token("ES256", "sub", other.into())).unwrap_err(),
            &["CLUSTER_AUTHORIZATION_FAILED"],
        );
    }
    let rejected = [
        (provider.token("ES256", "scope", "".into()), "a scope is empty"),
        (provider.token("ES256", "iat", Value::Null), "`iat` is missing"),
        (provider.token("ES256", "exp", 1.into()), "ExpiredSignature"),
        (provider.token("ES256", "nbf", u32::MAX.into()), "ImmatureSignature"),
        (provider.token("ES256", "iss", "other".into()), "InvalidIssuer"),
        (provider.token("ES256", "aud", "other".into()), "InvalidAudience"),
        (provider.token("ES256", "aud", Value::Null), "required claim `aud`"),
        (provider.token("ES256", "sub", Value::Null), "no claim `sub`"),
        (provider.token("none", "sub", "ann".into()), "not a signed JWT"),
        (provider.token("HS256", "sub", "ann".into()), "no key with the token's id and algorithm"),
        (Provider::new().token("ES256", "sub", "ann".into()), "InvalidSignature"),
    ];
    for (token, reason) in rejected {
        assert_contains(&from_file(&token).unwrap_err(), &["invalid_token"]);
        node.line_after(reason);
        assert!(!node.output().contains(&token) && !node.output().contains("hunter2"));
    }
}

#[test]
fn a_key_set_needs_an_expected_issuer_and_audience() {
    let (site, provider) = (Site::new("oauth-expected", ""), Provider::new());
    site.write("keys", provider.keys().to_string());
    site.write("token", provider.token("ES256", "iss", "stranger".into()));
    let file = |key: &str, name: &str| {
        format!("sasl.oauthbearer.{key}.endpoint.url=file://{}\n", site.path(name).display())
    };
    let configure = |lines: &[&str]| {
        let sasl = "listener.security.protocol.map=L:SASL_PLAINTEXT\nsasl.enabled.\
                    mechanisms=OAUTHBEARER
                    sasl.mechanism.inter.broker.protocol=OAUTHBEARER\n";
        let lines: String = lines.iter().map(|line| format!("sasl.oauthbearer.{line}\n")).collect();
        site.write(
            "server.properties",
            format!("{NODE}{sasl}{}{}{lines}", file("jwks", "keys"), file("token", "token")),
        );
    };
    let incomplete: [(&[&str], &str); 4] = [
        (&["expected.audience=klamm"], "issuer"),
        (
            &["expected.issuer=", "expected.audience=klamm", "allow.unverified.audience=true"],
            "issuer",
        ),
        (&["expected.issuer=provider", "expected.audience=,"], "audience"),
        (&["allow.unverified.issuer=true", "allow.unverified.audience=false"], "audience"),
    ];
    for (lines, missing) in incomplete {
        configure(lines);
        assert_contains(
            &site.run(&mut site.command("check")).unwrap_err(),
            &[&format!("needs `sasl.oauthbearer.expected.{missing}`")],
        );
    }
    configure(&["allow.unverified.issuer=true", "allow.unverified.audience=true"]);
    let (_node, address) = start(&site);
    site.write(
        "client.properties",
        format!(
            "security.protocol=SASL_PLAINTEXT\nsasl.mechanism=OAUTHBEARER\n{}",
            file("token", "token")
        ),
    );
    klamm(&site, &format!("topic list -b {address} -F client.properties"), "").unwrap();
}

/// A node whose provider uses HTTPS and serves the files of `served`.
struct Remote {
    served: Site,
    provider: Process,
    site: Site,
    node: Process,
    client: String,
}

impl Remote {
    /// The node trusts the authority `trusted`; the provider's is `ca`.
    fn start(name: &str, keys_path: &str, trusted: &str) -> Self {
        let (served, signer) =
            (site_with_certificates(&format!("{name}-provider"), ""), Provider::new());
        authority(&served, "other");
        served.write("keys", signer.keys().to_string());
        served.write("token", json!({ "access_token": signer.token("ES256", "sub", "ann".into()), "expires_in": "3599" }).to_string());
        let mut provider =
            served.spawn(Command::new("python3").args(["-c", include_str!("provider.py")]));
        let url = format!("https://localhost:{}", provider.line_after("port "));
        let login = format!(
            "sasl.oauthbearer.token.endpoint.url={url}/token\nsasl.jaas.config={MODULE} \
             clientId=id clientSecret=\"a+b c~\""
        );
        let properties = format!(
            "{NODE}listener.security.protocol.map=L:SASL_PLAINTEXT\nsasl.enabled.\
             mechanisms=OAUTHBEARER
             \
             sasl.mechanism.inter.broker.protocol=OAUTHBEARER\nsasl.oauthbearer.expected.\
             audience=klamm
             sasl.oauthbearer.expected.issuer=provider
             \
             sasl.oauthbearer.jwks.endpoint.url={url}/{keys_path}\nsasl.oauthbearer.jwks.endpoint.\
             refresh.ms=1
             {login} clientId=node ssl.truststore.location=trusted.crt;"
        );
        let site = Site::new(name, properties);
        site.write("trusted.crt", read(&served, &format!("{trusted}.crt")));
        site.write("ca.crt", read(&served, "ca.crt"));
        let (node, address) = start(&site);
        let client = format!(
            "bootstrap.servers={address}\nsecurity.protocol=SASL_PLAINTEXT\nsasl.\
             mechanism=OAUTHBEARER\n{login} ssl.truststore.location=ca.crt"
        );
        Self { served, provider, site, node, client }
    }

    /// `rest` ends the client's JAAS entry.
    fn run(&self, command: &str, rest: &str) -> Result<String, String> {
        self.site.write("client.properties", format!("{} {rest}", self.client));
        klamm(&self.site, &format!("{command} -F client.properties"), "record\n")
    }

    fn wait_until_admitted(&self, is_admitted: bool) {
        let is_reached = |_| {
            std::thread::sleep(Duration::from_millis(500));
            self.run("topic list", ";").is_ok() == is_admitted
        };
        assert!((0..80).any(is_reached), "{}", self.node.output());
    }
}

#[test]
fn a_key_set_may_have_moved() {
    Remote::start("oauth-moved", "moved", "ca").run("topic list", ";").unwrap();
}

#[test]
fn a_provider_can_withdraw_its_last_key() {
    let remote = Remote::start("oauth-withdrawn", "keys", "ca");
    remote.run("topic list", ";").unwrap();
    remote.served.write("keys", r#"{"keys":[]}"#);
    remote.wait_until_admitted(false);
    assert_contains(&remote.run("topic list", ";").unwrap_err(), &["invalid_token"]);
}

#[test]
fn the_trust_store_for_the_provider_is_reloaded() {
    let mut remote = Remote::start("oauth-trust", "keys", "other");
    remote.node.line_after("cannot get the signing keys");
    remote.site.write("trusted.crt", read(&remote.served, "ca.crt"));
    remote.wait_until_admitted(true);
}

#[test]
fn a_command_requests_one_token_with_its_encoded_secret() {
    let remote = Remote::start("oauth-request", "keys", "ca");
    remote.run("produce t", ";\nsasl.oauthbearer.header.urlencode=true").unwrap();
    remote.run("consume t --from-beginning -e", ";").unwrap();
    let output = remote.provider.output();
    assert_eq!(
        output.lines().filter_map(|line| line.strip_prefix("token for id:")).collect::<Vec<_>>(),
        ["a%2Bb+c%7E", "a+b c~"]
    );
}

#[test]
fn a_client_may_have_sasl_extensions() {
    let remote = Remote::start("oauth-extensions", "keys", "ca");
    remote
        .run("topic list", "extension_logicalCluster=\"a\";\nsasl.oauthbearer.extensions=pool=b")
        .unwrap();
    assert_contains(
        &remote.run("topic list", "extension_auth=a;").unwrap_err(),
        &["other than `auth`"],
    );
}
