//! A user that logs in, sometimes with a wrong password, and tries operations on topics.
//!
//! It checks that a wrong password fails, that an expired session is not served, that a throttle
//! time is enforced, and that a forwarded request is authorized as the original user.

use super::{pick, salted_password};
use crate::plan::Plan;
use crate::plan::security::{BATCH_BYTES, FIRST_CONTROLLER_USER, SecurityKnobs, TOPICS, user_of};
use crate::random::Random as _;
use crate::workload::SharedState;
use crate::workload::connection::{Connection, ConnectionEvent};
use crate::workload::sessions;
use crate::world::actor::{Actor, FromClient, ToClient};
use klamm_metadata::security::Secret;
use klamm_metadata::security::sasl::{Client, Login, Mechanism};
use klamm_metadata::security::scram::Scram;
use klamm_protocol::address::Address;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{PartitionIndex, Uuid};
use klamm_protocol::rng::{self, Rng};
use klamm_protocol::time::{Instant, Now};
use klamm_protocol::wire::api::create_topics::{CreatableTopic, CreateTopicsRequest};
use klamm_protocol::wire::api::describe_configs::{
    DescribeConfigsRequest, DescribeConfigsResource,
};
use klamm_protocol::wire::api::metadata::{MetadataRequest, MetadataRequestTopic};
use klamm_protocol::wire::api::produce::{PartitionProduceData, ProduceRequest, TopicProduceData};
use klamm_protocol::wire::api::sasl_authenticate::SaslAuthenticateRequest;
use klamm_protocol::wire::api::sasl_handshake::SaslHandshakeRequest;
use klamm_protocol::wire::batch::Compression;
use klamm_protocol::wire::record::{BatchBuilder, Identity, Payload};
use klamm_protocol::{Request, Response};
use std::time::Duration;

const MECHANISM: Mechanism = Mechanism::Scram(Scram::Sha256);
const THINK_MAX: Duration = Duration::from_millis(600);
/// The maximum ratio between the rates of a node's clock and the client's.
const DRIFT: f64 = 1.1;

enum Session {
    /// A certificate identifies the user.
    NotNeeded,
    None,
    Starting {
        client: Client,
        message: Secret,
        has_right_password: bool,
        has_sent_handshake: bool,
    },
    /// The server's timer began no later than the client's.
    Started {
        since: Instant,
        lifetime: Duration,
    },
}

pub(super) struct User {
    name: &'static str,
    knobs: SecurityKnobs,
    shared: SharedState,
    rng: Rng,
    connection: Connection,
    session: Session,
    fetches: sessions::Session,
    next: Instant,
    /// When the last request was sent.
    sent: Instant,
    /// No further response may arrive before this time.
    throttled_until: Instant,
}

impl User {
    pub(super) fn new(
        id: u32,
        at: Vec<Address>,
        plan: &Plan,
        knobs: SecurityKnobs,
        shared: SharedState,
    ) -> Self {
        let name = user_of(id).expect("it is one of the users");
        let mut rng = rng::stream(plan.seed, &format!("user {id}"));
        let session = if id >= FIRST_CONTROLLER_USER { Session::NotNeeded } else { Session::None };
        let zero = Instant::default();
        let partitions = TOPICS
            .into_iter()
            .chain([plan.topic_of_users()])
            .map(|topic| (topic.to_owned(), Uuid::ZERO, PartitionIndex(0)));
        let fetches = sessions::Session::new(partitions.collect(), &mut rng);
        Self {
            name,
            knobs,
            shared,
            rng,
            connection: Connection::new(at),
            session,
            fetches,
            next: zero,
            sent: zero,
            throttled_until: zero,
        }
    }

    fn violation(&self, what: &str) {
        self.shared.borrow_mut().violations.push(format!("security: {what} [user {}]", self.name));
    }

    fn send_request(&mut self, now: Now) {
        self.sent = now.at;
        let must_log_in = match self.session {
            Session::NotNeeded => false,
            Session::None => true,
            // Occasionally lets the session expire.
            Session::Started { since, lifetime } => {
                now.at >= since.after(lifetime / 2) && self.rng.random_ratio(1, 6)
            }
            Session::Starting { .. } => return self.continue_login(now),
        };
        if must_log_in {
            let login = Login {
                mechanism: MECHANISM,
                user: self.name.to_owned(),
                secret: Secret::default(),
            };
            let (client, message) = Client::start(login, self.rng.random());
            self.session = Session::Starting {
                client,
                message,
                has_right_password: self.rng.random_ratio(5, 6),
                has_sent_handshake: false,
            };
            return self.continue_login(now);
        }
        self.next = now.at.after(THINK_MAX.mul_f64(self.rng.random()));
        let (version, request) = self.operation(now);
        self.connection.send_request(now, version, request);
    }

    fn continue_login(&mut self, now: Now) {
        let Session::Starting { message, has_sent_handshake, .. } = &mut self.session else {
            return;
        };
        let request: Request = if std::mem::replace(has_sent_handshake, true) {
            SaslAuthenticateRequest { auth_bytes: message.expose().to_vec().into() }.into()
        } else {
            SaslHandshakeRequest { mechanism: MECHANISM.name().to_owned() }.into()
        };
        self.connection.send_request(now, 1, request);
    }

    fn operation(&mut self, now: Now) -> (i16, Request) {
        let name = pick(&mut self.rng, &TOPICS).to_owned();
        match if matches!(self.session, Session::NotNeeded) {
            0
        } else {
            self.rng.random_range(0..8)
        } {
            0 => {
                let resources = vec![DescribeConfigsResource {
                    resource_type: 2,
                    resource_name: name,
                    configuration_keys: None,
                }];
                (4, DescribeConfigsRequest { resources, ..Default::default() }.into())
            }
            1 => {
                let topics =
                    Some(vec![MetadataRequestTopic { name: Some(name), ..Default::default() }]);
                (
                    12,
                    MetadataRequest {
                        topics,
                        allow_auto_topic_creation: false,
                        ..Default::default()
                    }
                    .into(),
                )
            }
            2 | 6 | 7 => self.fetches.request(&mut self.rng),
            3 if !self.knobs.allows_by_default => {
                let topics = vec![CreatableTopic {
                    name,
                    num_partitions: 1,
                    replication_factor: 1,
                    ..Default::default()
                }];
                (7, CreateTopicsRequest { topics, timeout_ms: 3_000, validate_only: true }.into())
            }
            _ => {
                let mut batch = BatchBuilder::new(Compression::None, None);
                batch.push(
                    now.wall,
                    &Payload { key: None, value: Some("secret".into()), headers: Vec::new() },
                );
                let batch = batch.finish(Identity::NONE);
                assert_eq!(batch.header().bytes as usize, BATCH_BYTES);
                let records = Some(batch.pieces().cloned().collect());
                let partition_data =
                    vec![PartitionProduceData { index: PartitionIndex(0), records }];
                let topic_data =
                    vec![TopicProduceData { name, partition_data, ..Default::default() }];
                (
                    11,
                    ProduceRequest {
                        transactional_id: None,
                        acks: 1,
                        timeout_ms: 3_000,
                        topic_data,
                    }
                    .into(),
                )
            }
        }
    }

    fn on_response(&mut self, now: Now, response: &Response) {
        if now.at < self.throttled_until {
            self.violation(
                "a request was answered before the throttle time of the previous one had passed",
            );
        }
        match self.session {
            Session::Starting { .. } => return self.on_login_response(now, response),
            Session::Started { since, lifetime }
                if self.sent > since.after(lifetime.mul_f64(DRIFT)) =>
            {
                self.violation("a request was answered after its SASL session had expired");
            }
            Session::NotNeeded | Session::None | Session::Started { .. } => {}
        }
        let throttled_until = |ms: i32| {
            self.sent.after(Duration::from_millis(ms.unsigned_abs().into()).div_f64(DRIFT))
        };
        if let Response::Produce(response) = response {
            self.throttled_until = throttled_until(response.throttle_time_ms);
        } else if let Response::Fetch(response) = response {
            self.throttled_until = throttled_until(response.throttle_time_ms);
            self.fetches.on_response(response);
        } else if let Response::CreateTopics(response) = response
            && response.topics.iter().any(|topic| topic.error_code.is_none())
        {
            self.violation("a topic could be created without the permission");
        }
    }

    fn on_login_response(&mut self, now: Now, response: &Response) {
        let Session::Starting { client, message, has_right_password, .. } = &mut self.session
        else {
            return;
        };
        let Response::SaslAuthenticate(response) = response else { return };
        if response.error_code != ErrorCode::NONE {
            // The server closes the connection.
            self.session = Session::None;
            self.next = now.at.after(THINK_MAX);
            return;
        }
        let has_right_password = *has_right_password;
        match client.step_with(&response.auth_bytes, |_, _, salt, _| {
            salted_password(if has_right_password { salt } else { b"typo" })
        }) {
            Ok(Some(next)) => *message = next,
            Ok(None) if has_right_password => {
                let lifetime = Duration::from_millis(response.session_lifetime_ms.unsigned_abs());
                self.session = Session::Started { since: now.at, lifetime };
            }
            Ok(None) | Err(_) => {
                self.session = Session::None;
                self.violation(
                    "a login was accepted with a wrong password, or without the server's proof",
                );
            }
        }
    }

    fn due(&self) -> Option<Instant> {
        (!self.shared.borrow().draining).then_some(self.next)
    }
}

impl Actor for User {
    fn handle(&mut self, now: Now, input: ToClient) {
        match self.connection.handle(now, input) {
            ConnectionEvent::Response(response) => self.on_response(now, &response),
            ConnectionEvent::Ready if !matches!(self.session, Session::NotNeeded) => {
                (self.session, self.throttled_until) = (Session::None, now.at)
            }
            ConnectionEvent::Ready | ConnectionEvent::Nothing | ConnectionEvent::RequestLost => {}
        }
        if self.connection.is_ready() && self.due().is_some_and(|at| at <= now.at) {
            self.send_request(now);
        }
    }

    fn poll(&mut self) -> Option<FromClient> {
        self.connection.poll()
    }

    fn deadline(&self) -> Option<Instant> {
        if self.connection.is_ready() {
            self.due()
        } else {
            self.due().and(self.connection.deadline())
        }
    }
}
