//! A user that logs in, sometimes with a wrong password, and tries operations on topics.
//!
//! It checks that a wrong password fails, that an expired session is not served, that a throttle
//! time is enforced, and that a forwarded request is authorized as the original user.

use super::salted_password;
use crate::plan::Plan;
use crate::plan::security::{BATCH_BYTES, FIRST_CONTROLLER_USER, SecurityKnobs, TOPICS, user_of};
use crate::random::Random as _;
use crate::workload::script::requests::{self, TOPIC};
use crate::workload::script::{Api, Client, Outcome, batch_of, produce_request};
use crate::workload::{pick, sessions};
use klamm_metadata::security::Secret;
use klamm_metadata::security::sasl::{self, Login, Mechanism};
use klamm_metadata::security::scram::Scram;
use klamm_protocol::id::{PartitionIndex, Uuid};
use klamm_protocol::rng::{self, Rng};
use klamm_protocol::time::Instant;
use klamm_protocol::wire::api::create_topics::CreateTopicsRequest;
use klamm_protocol::wire::api::produce::ProduceRequest;
use klamm_protocol::wire::api::sasl_authenticate::SaslAuthenticateRequest;
use klamm_protocol::wire::api::sasl_handshake::SaslHandshakeRequest;
use klamm_protocol::wire::record::Identity;
use std::time::Duration;

const MECHANISM: Mechanism = Mechanism::Scram(Scram::Sha256);
const THINK_MAX: Duration = Duration::from_millis(600);
/// The maximum ratio between the rates of a node's clock and the client's.
const DRIFT: f64 = 1.1;

/// A SASL session. The server's timer began no later than the client's.
#[derive(Clone, Copy)]
struct Session {
    since: Instant,
    lifetime: Duration,
}

pub(super) async fn run(client: Client, plan: Plan, knobs: SecurityKnobs, id: u32) {
    let mut rng = rng::stream(plan.seed, &format!("user {id}"));
    let topics = TOPICS.into_iter().chain([plan.topic_of_users()]);
    let partitions = topics.map(|topic| (topic.to_owned(), Uuid::ZERO, PartitionIndex(0)));
    let mut user = User {
        name: user_of(id).expect("it is one of the users"),
        has_certificate: id >= FIRST_CONTROLLER_USER,
        knobs,
        client,
        fetches: sessions::Session::new(partitions.collect(), &mut rng),
        rng,
        session: None,
        throttled_until: Instant::default(),
    };
    while user.use_connection().await.is_err() {}
}

struct User {
    name: &'static str,
    /// Such a user connects to a controller, and does not log in.
    has_certificate: bool,
    knobs: SecurityKnobs,
    client: Client,
    rng: Rng,
    session: Option<Session>,
    fetches: sessions::Session,
    /// No further response may arrive before this time.
    throttled_until: Instant,
}

impl User {
    /// Sends requests until the run is draining. Fails when the connection does.
    async fn use_connection(&mut self) -> Outcome {
        self.client.connect().await?;
        (self.session, self.throttled_until) = (None, self.client.now());
        loop {
            self.client.idle_until(self.client.next_turn()).await?;
            if self.client.is_draining() {
                return Ok(());
            }
            if self.must_log_in() {
                self.log_in().await?;
            } else {
                self.client.delay_turn(THINK_MAX.mul_f64(self.rng.random()));
                self.try_operation().await?;
            }
        }
    }

    fn must_log_in(&mut self) -> bool {
        let Some(Session { since, lifetime }) = self.session else { return !self.has_certificate };
        // Occasionally lets the session expire.
        self.client.now() >= since.after(lifetime / 2) && self.rng.random_ratio(1, 6)
    }

    async fn log_in(&mut self) -> Outcome {
        self.session = None;
        let login =
            Login { mechanism: MECHANISM, user: self.name.into(), secret: Secret::default() };
        let (mut scram, mut message) = sasl::Client::start(login, self.rng.random());
        let has_right_password = self.rng.random_ratio(5, 6);
        self.call(1, SaslHandshakeRequest { mechanism: MECHANISM.name().to_owned() }).await?;
        loop {
            let auth_bytes = message.expose().to_vec().into();
            let response = self.call(1, SaslAuthenticateRequest { auth_bytes }).await?;
            if !response.error_code.is_none() {
                // The server closes the connection.
                self.client.delay_turn(THINK_MAX);
                return Ok(());
            }
            match scram.step_with(&response.auth_bytes, |_, _, salt, _| {
                salted_password(if has_right_password { salt } else { b"typo" })
            }) {
                Ok(Some(next)) => message = next,
                Ok(None) if has_right_password => {
                    let lifetime =
                        Duration::from_millis(response.session_lifetime_ms.unsigned_abs());
                    self.session = Some(Session { since: self.client.now(), lifetime });
                    return Ok(());
                }
                Ok(None) | Err(_) => {
                    self.violation(
                        "a login was accepted with a wrong password, or without the server's proof",
                    );
                    return Ok(());
                }
            }
        }
    }

    async fn try_operation(&mut self) -> Outcome {
        let (topic, sent) = (pick(&mut self.rng, &TOPICS), self.client.now());
        let operation = if self.has_certificate { 0 } else { self.rng.random_range(0..8) };
        let throttle_ms = match operation {
            0 => {
                return self
                    .call(4, requests::describe_configs((TOPIC, topic), None))
                    .await
                    .map(drop);
            }
            1 => return self.call(12, requests::metadata(topic)).await.map(drop),
            3 if !self.knobs.allows_by_default => return self.create(topic).await,
            2 | 6 | 7 => self.fetch().await?,
            _ => self.produce(topic).await?,
        };
        let throttle = Duration::from_millis(throttle_ms.unsigned_abs().into());
        self.throttled_until = sent.after(throttle.div_f64(DRIFT));
        Ok(())
    }

    async fn create(&mut self, topic: &str) -> Outcome {
        let topics = vec![requests::plain_topic(topic, 1, 1)];
        let request = CreateTopicsRequest { topics, timeout_ms: 3_000, validate_only: true };
        if self.call(7, request).await?.topics.iter().any(|topic| topic.error_code.is_none()) {
            self.violation("a topic could be created without the permission");
        }
        Ok(())
    }

    /// Returns the throttle time in ms.
    async fn fetch(&mut self) -> Outcome<i32> {
        let (version, request) = self.fetches.request(&mut self.rng);
        let response = self.call(version, request).await?;
        self.fetches.on_response(&response);
        Ok(response.throttle_time_ms)
    }

    /// Returns the throttle time in ms.
    async fn produce(&mut self, topic: &str) -> Outcome<i32> {
        let batch = batch_of(self.client.wall(), None, "secret".into()).finish(Identity::NONE);
        assert_eq!(batch.header().bytes as usize, BATCH_BYTES);
        let request =
            ProduceRequest { timeout_ms: 3_000, ..produce_request((topic, 0), 1, &batch) };
        Ok(self.call(11, request).await?.throttle_time_ms)
    }

    /// Also checks that the node may respond at this time.
    async fn call<A: Api>(&mut self, version: i16, request: A) -> Outcome<A::Response> {
        let sent = self.client.now();
        let response = self.client.call_with_version(version, request).await?;
        if self.client.now() < self.throttled_until {
            self.violation(
                "a request was answered before the throttle time of the previous one had passed",
            );
        }
        if self.session.is_some_and(|it| sent > it.since.after(it.lifetime.mul_f64(DRIFT))) {
            self.violation("a request was answered after its SASL session had expired");
        }
        Ok(response)
    }

    fn violation(&self, what: &str) {
        self.client.violation(format!("security: {what} [user {}]", self.name));
    }
}
