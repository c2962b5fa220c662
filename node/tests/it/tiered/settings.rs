//! Wrong settings and unusable stores get a clear error without secrets. Every store is a mock on
//! loopback, with static credentials.

use crate::process::{PLAIN, Site};
use crate::security::klamm;
use axum::body::Body;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Response, StatusCode};
use hyper_util::rt::TokioIo;
use std::convert::Infallible;
use tokio::net::TcpListener;

const S3: &str = "remote.log.storage.url=s3://bucket/prefix\nrsm.config.access.key.id=SECRET-id\nrsm.config.secret.access.key=SECRET-key";
const GOOGLE: &str = "remote.log.storage.url=gs://bucket\nrsm.config.bearer.token=SECRET-token";
const AZURE: &str = "remote.log.storage.url=az://container\nrsm.config.account.name=account\nrsm.config.sas.token=sv=1&sig=SECRET";

/// Gives every request the same response: an empty listing, or an error that repeats the request.
/// Returns its URL.
async fn mock(status: StatusCode, code: &'static str) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let url = format!("http://{}", listener.local_addr().expect("it is bound"));
    let respond = move |request| async move {
        let error = format!(
            "<?xml version=\"1.0\"?>\n<Error><Code>{code}</Code>\n<Message>{request:?} SECRET</Message></Error>"
        );
        let body = if status.is_success() { "<ListBucketResult/>".to_owned() } else { error };
        Ok::<_, Infallible>(
            Response::builder()
                .status(status)
                .header("etag", "\"1\"")
                .body(Body::from(body))
                .expect("it is valid"),
        )
    };
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(
                http1::Builder::new().serve_connection(TokioIo::new(stream), service_fn(respond)),
            );
        }
    });
    url
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unusable_store_is_reported_without_secrets_and_the_node_serves() {
    for (store, endpoint, status, code, expected) in [
        (
            S3,
            "endpoint",
            StatusCode::FORBIDDEN,
            "InvalidAccessKeyId",
            "403 Forbidden (InvalidAccessKeyId); check the credentials",
        ),
        (S3, "endpoint", StatusCode::OK, "", "ignores create-if-absent"),
        (
            GOOGLE,
            "base.url",
            StatusCode::NOT_FOUND,
            "NoSuchBucket",
            "(NoSuchBucket); create the bucket",
        ),
        (
            AZURE,
            "endpoint",
            StatusCode::NOT_FOUND,
            "ContainerNotFound",
            "(ContainerNotFound); create the bucket",
        ),
    ] {
        let site = Site::new(
            "tiered-store",
            format!("{PLAIN}{store}\nrsm.config.{endpoint}={}\n", mock(status, code).await),
        );
        site.format().unwrap();
        let mut node = site.spawn(site.command("serve").env_clear().env("RUST_LOG", "debug"));
        let error = node.line_after("cannot use the bucket");
        assert!(error.contains(expected), "{error}");
        let configs =
            klamm(&site, &format!("cluster config --broker 3 --all -b {}", node.address()), "")
                .unwrap();
        assert!(configs.contains("remote.log.storage.url"), "{configs}");
        for text in [configs, node.output(), klamm(&site, "check server.properties", "").unwrap()] {
            assert!(!text.contains("SECRET"), "{text}");
        }
    }
}

#[test]
fn wrong_settings_are_refused_without_their_values() {
    let s3 = |line: &str| format!("{S3}\nrsm.config.endpoint=http://127.0.0.1:1\n{line}");
    for (lines, expected) in [
        (
            "remote.log.storage.system.enable=true".to_owned(),
            "does not load Kafka's storage plugins",
        ),
        (s3("remote.log.storage.system.enable=false"), "remove one of the two keys"),
        (s3("remote.log.storage.url=s3://id:SECRET@bucket"), "must not have a login"),
        (s3("remote.log.storage.url=s3://bucket?token=SECRET"), "must not have a login"),
        (s3("remote.log.storage.url=SECRET/bucket"), "expected s3://BUCKET/PREFIX"),
        (
            s3("remote.log.storage.url=s3://127.0.0.1:1/bucket"),
            "set a server with `rsm.config.endpoint`",
        ),
        (s3("remote.log.storage.url=file:///bucket"), "file:// has no options"),
        ("remote.log.storage.url=file://relative/bucket".to_owned(), "three slashes"),
        (s3("rsm.config.secret.acess.key=SECRET"), "unknown option `rsm.config.secret.acess.key`"),
        (s3("rsm.config.endpoint=http://id:SECRET@127.0.0.1:1"), "invalid endpoint"),
        (s3("rsm.config.timeout=SECRET"), "invalid `rsm.config.*` settings"),
        (s3("rsm.config.secret.access.key="), "Missing SecretAccessKey"),
    ] {
        let site = Site::new("tiered-settings", format!("{PLAIN}{lines}\n"));
        let output = site.run(site.command("check").env_clear()).unwrap_err();
        assert!(output.contains(expected) && !output.contains("SECRET"), "{lines}: {output}");
    }
}

#[test]
fn a_topic_cannot_be_tiered_without_a_bucket() {
    let site = Site::new("tiered-none", format!("{PLAIN}remote.log.storage.url=\n"));
    site.format().unwrap();
    let mut node = site.serve();
    let refusal = klamm(
        &site,
        &format!("topic create t -c remote.storage.enable=true -b {}", node.address()),
        "",
    )
    .unwrap_err();
    assert!(refusal.contains("Tiered Storage functionality is disabled"), "{refusal}");
}
