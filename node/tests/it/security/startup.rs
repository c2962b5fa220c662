//! A wrong security setting stops the start, before any file is written. The message names the key
//! and the cause, and no secret.

use super::{
    NODE, PLAIN_MODULE, assert_contains, certificate, klamm, openssl, site_with_certificates,
};

const SSL: &str = "listener.security.protocol.map=L:SSL\nssl.keystore.location=node.pem";
const SASL: &str = "listener.security.protocol.map=L:SASL_PLAINTEXT\nsasl.mechanism.inter.broker.\
                    protocol=PLAIN\nsasl.enabled.mechanisms=PLAIN";

#[test]
fn wrong_settings_are_named() {
    let site = site_with_certificates("wrong-security", "");
    certificate(&site, "other", "/CN=other", "ca", "-extfile localhost.ext");
    site.write("mismatched.pem", super::read(&site, "node.key") + &super::read(&site, "other.crt"));
    openssl(
        &site,
        "pkcs12 -export -in node.crt -inkey node.key -out node.p12 -passout pass:right
         pkcs8 -topk8 -in node.key -out encrypted.key -passout pass:right",
    );
    site.write(
        "encrypted.pem",
        super::read(&site, "encrypted.key") + &super::read(&site, "node.crt"),
    );
    let login = format!("sasl.jaas.config={PLAIN_MODULE} username=n password=hunter2;");
    let cases: &[(&str, &str, &[&str])] = &[
        ("listener.security.protocol.map=L:SSL", "", &["listener L", "needs a certificate"]),
        (
            SSL,
            "ssl.keystore.location=missing.jks",
            &["`ssl.keystore.location` (missing.jks): cannot read"],
        ),
        (
            SSL,
            "listener.name.l.ssl.keystore.location=localhost.ext",
            &["`listener.name.l.ssl.keystore.location`", "not a JKS, PKCS#12 or PEM"],
        ),
        (
            SSL,
            "ssl.keystore.location=node.p12\nssl.keystore.password=hunter2",
            &["password is wrong"],
        ),
        (
            SSL,
            "ssl.keystore.location=encrypted.pem\nssl.key.password=hunter2",
            &["`ssl.key.password` is wrong"],
        ),
        (
            SSL,
            "ssl.keystore.location=mismatched.pem",
            &["no certificate that belongs to the private key"],
        ),
        (SSL, "ssl.truststore.location=node.key", &["`ssl.truststore.location`", "no certificate"]),
        (SSL, "ssl.client.auth=required", &["ssl.client.auth", "set `ssl.truststore.location`"]),
        (SSL, "ssl.client.auth=true", &["expected required, requested or none"]),
        (SSL, "ssl.client.auth=", &["expected required, requested or none"]),
        (
            SSL,
            "ssl.client.auth=required\nlistener.name.l.ssl.client.auth=",
            &["expected required, requested or none"],
        ),
        (SSL, "ssl.client.aut=required", &["did you mean `ssl.client.auth`"]),
        (SSL, "listener.name.m.ssl.client.auth=required", &["no listener has this name"]),
        (SSL, "ssl.enabled.protocols=TLSv1.1", &["expected TLSv1.2"]),
        (SSL, "ssl.cipher.suites=TLS_RSA_WITH_AES_128_CBC_SHA", &["TLS_AES_128_GCM_SHA256"]),
        (SSL, "ssl.principal.mapping.rules=RULE:(?x)x/y/", &["rule 1"]),
        (
            SSL,
            "ssl.engine.factory.class=com.example.Engine",
            &["com.example.Engine", "cannot load Java classes"],
        ),
        (SSL, "ssl.key.password=${env:UNSET}", &["unresolved variable"]),
        (
            SSL,
            "listeners=L://127.0.0.1:0,CONTROLLER://127.0.0.1:0",
            &["`CONTROLLER` has no security protocol"],
        ),
        (
            SSL,
            "authorizer.class.name=com.example.Authorizer",
            &["com.example.Authorizer", "StandardAuthorizer"],
        ),
        (
            SSL,
            "http.listen=127.0.0.1:0\nhttp.basic.auth.users=hunter2",
            &["http.basic.auth.users", "name:password"],
        ),
        (SASL, "sasl.enabled.mechanisms=PLAIN,GSSAPI", &["sasl.enabled.mechanisms", "Kerberos"]),
        (SASL, "", &["listener.name.l.plain.sasl.jaas.config", "user_NAME"]),
        (SASL, &login.replace(';', ""), &["sasl.jaas.config", "must end with `;`"]),
        (SASL, &login.replace("username=n", ""), &["expected a login for PLAIN"]),
        (
            SASL,
            &format!("{login}\nsasl.mechanism.inter.broker.protocol=SCRAM-SHA-256"),
            &["not in `sasl.enabled.mechanisms`"],
        ),
        (SASL, &format!("{login}\ndelegation.token.secret.key=hunter2"), &["delegation tokens"]),
        (
            SASL,
            "listener.name.l.plain.sasl.server.callback.handler.class=com.example.Ldap",
            &["com.example.Ldap"],
        ),
        (
            SASL,
            "sasl.enabled.mechanisms=OAUTHBEARER",
            &["sasl.oauthbearer.jwks.endpoint.url", "unsigned tokens"],
        ),
    ];
    site.write("server.properties", format!("{NODE}{SSL}"));
    site.format().unwrap();
    for (base, wrong, expected) in cases {
        site.write("server.properties", format!("{NODE}{base}\n{wrong}\n"));
        let output = klamm(&site, "serve server.properties", "").unwrap_err();
        assert_contains(&output, expected);
        assert!(
            !output.contains("hunter2") && !site.path("data/broker-epoch").exists(),
            "{wrong}: {output}"
        );
    }
}

#[test]
fn a_client_file_with_credentials_never_connects_in_plaintext() {
    let site = crate::process::Site::new(
        "client-without-protocol",
        "sasl.mechanism=PLAIN\nsasl.username=n\nsasl.password=hunter2\n",
    );
    assert_contains(
        &klamm(&site, "topic list -b 127.0.0.1:1 -F server.properties", "").unwrap_err(),
        &["no `security.protocol`"],
    );
}
