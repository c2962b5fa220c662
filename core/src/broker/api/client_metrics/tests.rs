use super::{Client, ClientMetrics, PUSHED_BYTES_MAX};
use crate::broker::fixture::{Fixture, catches};
use klamm_metadata::controller::Image;
use klamm_metadata::controller::record::Record;
use klamm_protocol::error::ErrorCode as E;
use klamm_protocol::id::{ConnId, Uuid};
use klamm_protocol::probe::Mutation;
use klamm_protocol::wire::api::api_versions::ApiVersionsRequest;
use klamm_protocol::wire::api::get_telemetry_subscriptions::{
    GetTelemetrySubscriptionsRequest, GetTelemetrySubscriptionsResponse,
};
use klamm_protocol::wire::api::push_telemetry::PushTelemetryRequest;
use klamm_protocol::wire::records::metadata::ConfigRecord;

struct Test {
    f: Fixture,
    image: Image,
    metrics: ClientMetrics,
}

fn client(conn: u64) -> Client<'static> {
    Client { conn: ConnId(conn), peer: ([10, 0, 0, 1], 5000).into(), id: "örders-1" }
}

impl Test {
    fn new(configs: &[(&str, &str, &str)]) -> Self {
        let mut t = Self {
            f: Fixture::loading(),
            image: Image::default(),
            metrics: ClientMetrics::default(),
        };
        configs.iter().for_each(|(subscription, name, value)| t.set(subscription, name, value));
        t
    }

    fn set(&mut self, subscription: &str, name: &str, value: &str) {
        let record = ConfigRecord {
            resource_type: 16,
            resource_name: subscription.into(),
            name: name.into(),
            value: Some(value.into()),
        };
        self.image.replay(&Record::Config(record)).unwrap();
    }

    fn get(&mut self, conn: u64, client_instance_id: Uuid) -> GetTelemetrySubscriptionsResponse {
        self.metrics.get_subscriptions(
            &mut self.f.cx,
            &self.image,
            client(conn),
            &GetTelemetrySubscriptionsRequest { client_instance_id },
        )
    }

    /// A new client, and a push of so many bytes that it may send.
    fn subscribe(&mut self, conn: u64, bytes: usize) -> PushTelemetryRequest {
        let GetTelemetrySubscriptionsResponse { client_instance_id, subscription_id, .. } =
            self.get(conn, Uuid::ZERO);
        PushTelemetryRequest {
            client_instance_id,
            subscription_id,
            metrics: vec![7; bytes].into(),
            ..Default::default()
        }
    }

    fn push(&mut self, conn: u64, request: &PushTelemetryRequest) -> E {
        self.metrics.push(&mut self.f.cx, &self.image, client(conn), request).error_code
    }

    fn exported_sizes(&self) -> Vec<usize> {
        self.metrics
            .latest(self.f.cx.now())
            .iter()
            .map(|pushed| pushed.decompress().unwrap().len())
            .collect()
    }
}

#[test]
fn a_client_gets_the_union_and_the_shortest_interval_of_the_subscriptions_that_match_it() {
    fn test() {
        let mut t = Test::new(&[
            ("a", "metrics", "x.,y."),
            (
                "a",
                "match",
                r"client_id=ö.ders-\d, client_source_address=10\.0\.0\.1,client_software_name=java",
            ),
            ("a", "interval.ms", "2000"),
            ("b", "metrics", "y.,z."),
            ("b", "interval.ms", "3000"),
            ("c", "metrics", "*"),
            ("c", "match", "client_id=örders"),
        ]);
        let software = ApiVersionsRequest {
            client_software_name: "java".into(),
            client_software_version: "4".into(),
            ..Default::default()
        };
        t.metrics.on_api_versions(ConnId(1), &software);
        let responses = [1, 2]
            .map(|conn| t.get(conn, Uuid::ZERO))
            .map(|it| (it.requested_metrics.join(" "), it.push_interval_ms));
        assert_eq!(responses, [("x. y. z.".to_owned(), 2000), ("y. z.".to_owned(), 3000)]);
    }
    test();
    catches(Mutation::SubscriptionMatchesAll, test);
}

#[test]
fn an_early_request_is_throttled_unless_it_is_the_last_push() {
    let mut t = Test::new(&[("a", "metrics", "*"), ("a", "interval.ms", "1000")]);
    let push = t.subscribe(1, 5);
    assert_eq!(t.get(1, push.client_instance_id).error_code, E::THROTTLING_QUOTA_EXCEEDED);
    assert_eq!(t.push(1, &push), E::NONE);
    t.f.advance_ms(999);
    assert_eq!(t.push(1, &push), E::THROTTLING_QUOTA_EXCEEDED);
    t.f.advance_ms(1);
    assert_eq!(t.push(1, &push), E::NONE);
    let last = PushTelemetryRequest { terminating: true, ..push };
    assert_eq!([(); 2].map(|()| t.push(1, &last)), [E::NONE, E::INVALID_REQUEST]);
}

#[test]
fn a_changed_subscription_is_fetched_again_at_once() {
    fn test() {
        let mut t = Test::new(&[("a", "metrics", "x.")]);
        let push = t.subscribe(1, 5);
        t.set("a", "metrics", "y.");
        assert_eq!(t.push(1, &push), E::UNKNOWN_SUBSCRIPTION_ID);
        let response = t.get(1, push.client_instance_id);
        assert_eq!(response.requested_metrics, ["y."]);
        assert_eq!(
            t.push(1, &PushTelemetryRequest { subscription_id: response.subscription_id, ..push }),
            E::NONE
        );
    }
    test();
    catches(Mutation::SubscriptionChangeMissed, test);
}

#[test]
fn only_the_latest_push_of_an_instance_is_exported_until_it_expires_or_its_connection_closes() {
    let mut t = Test::new(&[("a", "metrics", "*"), ("a", "interval.ms", "30000")]);
    let push = t.subscribe(2, 5);
    t.push(2, &push);
    t.f.advance_ms(1);
    assert_eq!(t.push(1, &PushTelemetryRequest { metrics: vec![7; 6].into(), ..push }), E::NONE);
    assert_eq!(t.exported_sizes(), [6]);
    t.metrics.on_closed(ConnId(1));
    t.f.advance_ms(89_998);
    assert_eq!(t.exported_sizes(), [5]);
    t.f.advance_ms(1);
    assert_eq!(t.exported_sizes(), [0; 0]);
    t.metrics.on_closed(ConnId(2));
    assert_eq!((t.metrics.connections().count(), t.metrics.pushed_bytes), (0, 0));
}

#[test]
fn pushes_are_kept_only_for_a_subscription_and_within_the_limits() {
    let mut t = Test::new(&[]);
    let push = t.subscribe(0, 5);
    assert_eq!((t.push(0, &push), t.metrics.pushed_bytes), (E::NONE, 0));
    t.set("a", "metrics", "*");
    let push = |t: &mut Test, conn, bytes| {
        let request = t.subscribe(conn, bytes);
        t.push(conn, &request)
    };
    assert_eq!(push(&mut t, 0, (1 << 20) + 1), E::TELEMETRY_TOO_LARGE);
    (1..=PUSHED_BYTES_MAX as u64 >> 20)
        .for_each(|conn| assert_eq!(push(&mut t, conn, 1 << 20), E::NONE));
    assert_eq!([0, 1].map(|conn| push(&mut t, conn, 1)), [E::THROTTLING_QUOTA_EXCEEDED, E::NONE]);
}

#[test]
fn a_subscription_that_only_kafka_can_parse_is_ignored_with_one_warning() {
    let mut t = Test::new(&[
        ("a", "metrics", "x."),
        ("a", "match", "client_id=(?!x).*"),
        ("b", "metrics", "y."),
    ]);
    t.f.notes();
    [1, 2]
        .into_iter()
        .for_each(|conn| assert_eq!(t.get(conn, Uuid::ZERO).requested_metrics, ["y."]));
    assert!(
        matches!(&t.f.notes()[..], [note] if note.contains("ignoring the client metrics subscription a"))
    );
}
