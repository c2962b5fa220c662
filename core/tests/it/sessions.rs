//! A SASL session ends with its credential or token.

use crate::answer;
use crate::bench::{Bench, CLIENT, endpoint};
use klamm_core::broker::{Config, Input, SaslConfig};
use klamm_metadata::security::Secret;
use klamm_metadata::security::sasl::{Client, Listener, Login, Mechanism, Verified};
use klamm_metadata::security::scram::Scram;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{BrokerId, ConnId, ListenerId};
use klamm_protocol::time::Timestamp;
use klamm_protocol::wire::api::alter_user_scram_credentials::{
    AlterUserScramCredentialsRequest, ScramCredentialDeletion, ScramCredentialUpsertion,
};
use klamm_protocol::wire::api::create_topics::{CreatableTopic, CreateTopicsRequest};
use klamm_protocol::wire::api::fetch::{FetchPartition, FetchRequest, FetchTopic};
use klamm_protocol::wire::api::metadata::MetadataRequest;
use klamm_protocol::wire::api::sasl_authenticate::SaslAuthenticateRequest;
use klamm_protocol::wire::api::sasl_handshake::SaslHandshakeRequest;
use std::time::Duration;

const SCRAM: Mechanism = Mechanism::Scram(Scram::Sha256);
const FIRST: ConnId = ConnId(71);
const SECOND: ConnId = ConnId(72);
const THIRD: ConnId = ConnId(73);

/// A broker with the topic `t` and three users. `CLIENT` is on a second listener, which needs no
/// login.
fn with_users() -> Bench {
    let mut listener = Listener::default();
    listener.enable(SCRAM, None);
    listener.enable(Mechanism::OAuthBearer, None);
    let sasl =
        SaslConfig::new([(ListenerId(0), listener)].into(), Duration::ZERO, |nonce| nonce.fill(1));
    let sasl = sasl.with_node_users(vec!["node".to_owned()]);
    let mut config = Bench::config(&[], &["/data"]);
    config.endpoints.push(endpoint("ADMIN", 9094));
    let mut bench = Bench::of(Config { sasl, ..Config::new(config) });
    bench.settle();
    bench.input(Input::Closed { conn: CLIENT });
    let peer = ([127, 0, 0, 1], 5).into();
    bench.input(Input::Opened {
        conn: CLIENT,
        listener: ListenerId(1),
        peer,
        certificate_name: None,
    });
    let topics = vec![CreatableTopic {
        name: "t".to_owned(),
        num_partitions: 1,
        replication_factor: 1,
        ..Default::default()
    }];
    bench.ask(7, CreateTopicsRequest { topics, ..Default::default() });
    ["ann", "bob", "node"].into_iter().for_each(|user| set_password(&mut bench, CLIENT, user, 1));
    bench
}

/// The salt stands in for the hash of the password.
fn set_password(bench: &mut Bench, conn: ConnId, user: &str, salt: u8) {
    let (name, salt) = (user.to_owned(), bytes::Bytes::from(vec![salt; 32]));
    let upsertion = ScramCredentialUpsertion {
        name,
        mechanism: 1,
        iterations: 4096,
        salt: salt.clone(),
        salted_password: salt,
    };
    let response = bench.ask_by(
        conn,
        0,
        AlterUserScramCredentialsRequest { upsertions: vec![upsertion], deletions: Vec::new() },
    );
    assert_eq!(answer!(AlterUserScramCredentials, response).results[0].error_code, ErrorCode::NONE);
}

fn start_login(
    bench: &mut Bench,
    conn: ConnId,
    mechanism: Mechanism,
    user: &str,
) -> (Client, SaslAuthenticateRequest) {
    bench.open(conn);
    bench.ask_by(conn, 1, SaslHandshakeRequest { mechanism: mechanism.name().to_owned() });
    let (client, message) = Client::start(
        Login { mechanism, user: user.to_owned(), secret: Secret::new("token") },
        [2; 24],
    );
    (client, SaslAuthenticateRequest { auth_bytes: message.expose().to_vec().into() })
}

fn log_in(bench: &mut Bench, conn: ConnId, user: &str) {
    let (mut client, first) = start_login(bench, conn, SCRAM, user);
    let challenge = answer!(SaslAuthenticate, bench.ask_by(conn, 1, first)).auth_bytes;
    let proof = client
        .step_with(&challenge, |_, _, salt, _| Secret::new(salt))
        .expect("a challenge")
        .expect("a proof");
    bench.ask_by(conn, 1, SaslAuthenticateRequest { auth_bytes: proof.expose().to_vec().into() });
    assert!(is_served(bench, conn));
}

fn is_served(bench: &mut Bench, conn: ConnId) -> bool {
    let sent = bench.send(conn, 12, MetadataRequest::default());
    bench.answer(sent).is_some()
}

fn closed(bench: &Bench) -> usize {
    bench.notes.iter().filter(|note| note.starts_with("closed: ")).count()
}

fn fetch(max_wait_ms: i32) -> FetchRequest {
    let partitions = vec![FetchPartition { partition_max_bytes: 1 << 20, ..Default::default() }];
    let topics = vec![FetchTopic { topic: "t".to_owned(), partitions, ..Default::default() }];
    FetchRequest { max_wait_ms, min_bytes: 1, max_bytes: 1 << 20, topics, ..Default::default() }
}

#[test]
fn a_deleted_user_loses_its_idle_connection_and_its_waiting_fetch() {
    let mut bench = with_users();
    [(FIRST, "ann"), (SECOND, "ann"), (THIRD, "bob")]
        .into_iter()
        .for_each(|(conn, user)| log_in(&mut bench, conn, user));
    let waiting = bench.send(FIRST, 12, fetch(60_000));
    let deletions = vec![ScramCredentialDeletion { name: "ann".to_owned(), mechanism: 1 }];
    bench.ask(0, AlterUserScramCredentialsRequest { deletions, upsertions: Vec::new() });
    assert_eq!((closed(&bench), bench.produce("t", 0, 1)), (2, ErrorCode::NONE));
    assert!(bench.answer(waiting).is_none() && is_served(&mut bench, THIRD));
}

#[test]
fn a_user_who_changes_their_password_gets_the_response_and_logs_in_again() {
    let mut bench = with_users();
    [FIRST, SECOND].into_iter().for_each(|conn| log_in(&mut bench, conn, "ann"));
    set_password(&mut bench, FIRST, "ann", 2);
    assert_eq!(closed(&bench), 2);
    log_in(&mut bench, THIRD, "ann");
    set_password(&mut bench, CLIENT, "bob", 2);
    assert!(is_served(&mut bench, THIRD));
}

#[test]
fn only_the_connections_of_nodes_outlive_a_change_of_their_password() {
    let mut bench = with_users();
    [(FIRST, "node"), (SECOND, "node"), (THIRD, "ann")]
        .into_iter()
        .for_each(|(conn, user)| log_in(&mut bench, conn, user));
    for conn in [FIRST, THIRD] {
        bench.ask_by(conn, 12, FetchRequest { replica_id: BrokerId(2), ..fetch(0) });
    }
    ["node", "ann"].into_iter().for_each(|user| set_password(&mut bench, CLIENT, user, 2));
    assert_eq!(
        [FIRST, SECOND, THIRD].map(|conn| is_served(&mut bench, conn)),
        [true, false, false]
    );
}

#[test]
fn a_waiting_fetch_gets_no_records_after_its_token_has_expired() {
    let mut bench = with_users();
    let (_, token) = start_login(&mut bench, FIRST, Mechanism::OAuthBearer, "");
    bench.send(FIRST, 1, token);
    let expires = Timestamp(bench.now().wall.0 + 5_000);
    bench.input(Input::TokenVerified {
        conn: FIRST,
        outcome: Ok(Verified { subject: "ann".to_owned(), expires }),
    });
    let waiting = bench.send(FIRST, 12, fetch(60_000));
    bench.advance(Duration::from_secs(6));
    assert_eq!(bench.produce("t", 0, 1), ErrorCode::NONE);
    let response = answer!(Fetch, bench.answer(waiting).expect("it has ended with the token"));
    assert_eq!(
        response.responses[0].partitions[0].records.as_ref().map_or(0, |records| records.len()),
        0
    );
    assert!(!is_served(&mut bench, FIRST));
}
