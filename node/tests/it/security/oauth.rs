//! OAUTHBEARER against a mock identity provider, for the node's verification and for the client's token request.

use super::{AUTHORIZER, NODE, assert_contains, klamm, start};
use crate::process::Site;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use klamm::clock::Clock;
use klamm::http::{self, Answer, Request, StatusCode};
use ring::rand::SystemRandom;
use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair as _};
use serde_json::{Value, json};
use std::sync::Arc;

struct Provider(EcdsaKeyPair);

impl Provider {
    fn new() -> Self {
        let (algorithm, random) = (&ECDSA_P256_SHA256_FIXED_SIGNING, SystemRandom::new());
        let key = EcdsaKeyPair::generate_pkcs8(algorithm, &random).expect("a key");
        Self(EcdsaKeyPair::from_pkcs8(algorithm, key.as_ref(), &random).expect("a valid key"))
    }

    /// A token of `ann`, with one claim replaced.
    fn token(&self, algorithm: &str, claim: &str, value: Value) -> String {
        let mut claims =
            json!({ "sub": "ann", "iss": "provider", "aud": ["other", "klamm"], "exp": Clock::new().now().wall.0 / 1000 + 3600 });
        claims[claim] = value;
        let signed = [json!({ "alg": algorithm, "kid": "1" }), claims].map(|part| URL_SAFE_NO_PAD.encode(part.to_string())).join(".");
        format!("{signed}.{}", URL_SAFE_NO_PAD.encode(self.0.sign(&SystemRandom::new(), signed.as_bytes()).expect("a signature")))
    }
}

impl http::Site for Provider {
    async fn answer(&self, request: &Request) -> Answer {
        let (x, y) = self.0.public_key().as_ref()[1..].split_at(32);
        let key = json!({ "kty": "EC", "crv": "P-256", "kid": "1", "x": URL_SAFE_NO_PAD.encode(x), "y": URL_SAFE_NO_PAD.encode(y) });
        let body = match (request.path.as_str(), &request.body[..]) {
            ("/keys", _) => json!({ "keys": [{ "kty": "unknown" }, key] }),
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
    let (provider, listener) = (Arc::new(Provider::new()), tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap());
    let url = format!("http://{}", listener.local_addr().unwrap());
    tokio::spawn(http::serve(listener, provider.clone()));
    let own_token = format!(
        "sasl.oauthbearer.token.endpoint.url={url}/token\nsasl.oauthbearer.scope=a b
         sasl.jaas.config=org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule required clientId=id clientSecret=hunter2;"
    );
    let properties = format!(
        "{NODE}listener.security.protocol.map=L:SASL_PLAINTEXT\nsasl.enabled.mechanisms=OAUTHBEARER\n{AUTHORIZER}\nsuper.users=User:ann
         sasl.mechanism.inter.broker.protocol=OAUTHBEARER\nsasl.oauthbearer.jwks.endpoint.url={url}/keys\n{own_token}
         sasl.oauthbearer.expected.issuer=provider\nsasl.oauthbearer.expected.audience=klamm"
    );
    let site = Site::new("oauth", properties);
    let (mut node, address) = start(&site);
    let list_users = |properties: &str| {
        site.write("client.properties", format!("security.protocol=SASL_PLAINTEXT\nsasl.mechanism=OAUTHBEARER\n{properties}"));
        klamm(&site, &format!("user list -b {address} -F client.properties"), "")
    };
    list_users(&own_token).unwrap();
    assert_contains(&list_users(&own_token.replace("a b", "c")).unwrap_err(), &["cannot get a token", "401"]);

    let from_file = |token: &str| {
        site.write("token", format!("{token}\n"));
        list_users(&format!("sasl.oauthbearer.token.endpoint.url=file://{}", site.path("token").display()))
    };
    assert_contains(&from_file(&provider.token("ES256", "sub", "bob".into())).unwrap_err(), &["CLUSTER_AUTHORIZATION_FAILED"]);
    let rejected = [
        (provider.token("ES256", "exp", 1.into()), "ExpiredSignature"),
        (provider.token("ES256", "nbf", u32::MAX.into()), "ImmatureSignature"),
        (provider.token("ES256", "iss", "other".into()), "InvalidIssuer"),
        (provider.token("ES256", "aud", "other".into()), "InvalidAudience"),
        (provider.token("ES256", "aud", Value::Null), "required claim"),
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
