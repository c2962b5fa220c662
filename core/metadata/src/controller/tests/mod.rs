//! Tests that compare plans with Kafka's responses, and property tests of plans.

mod cluster;
mod configs;
mod defaults;
mod demotion;
mod failover;
mod features;
mod internal_topics;
mod isr;
mod liveness;
mod log_ends;
mod properties;
mod reassignments;
mod safety;
mod settings;
mod tiering;
mod topics;

use super::bootstrap::METADATA_VERSION;
use super::features::{METADATA_FEATURE, SUPPORTED};
use super::plan::{Plan, Planner};
use super::snapshot::{Contents, decode, encode};
use super::{Controller, Image, Record};
use klamm_config::{BrokerConfig, Endpoint, LogDir, Properties};
use klamm_protocol::id::{BrokerId, LeaderEpoch, Uuid};
use klamm_protocol::rng::{self, Rng};
use klamm_protocol::time::Timestamp;
use klamm_protocol::wire::api::create_topics::{CreateTopicsRequest, CreateTopicsResponse};
use klamm_protocol::wire::batch::Batch;
use klamm_protocol::wire::records::control::QuorumOf;
use klamm_protocol::wire::records::metadata::{
    BrokerEndpoint, BrokerFeature, FeatureLevelRecord, RegisterBrokerRecord,
};
use rand::RngExt as _;

/// Checks that an image survives a round trip through a snapshot.
pub(super) fn check_snapshot_round_trip(image: &Image) {
    let quorum = QuorumOf { version: 1, voters: Vec::new() };
    let bytes = encode(image, &quorum, LeaderEpoch(7), Timestamp(9));
    let contents = decode(&bytes).expect("our own snapshot");
    assert!(
        contents == Contents { time: Timestamp(9), quorum, image: image.clone() },
        "{image:?} comes back as {:?}",
        contents.image
    );
    contents.image.check_all();
}

/// A controller whose log never fails, and is committed on demand.
pub(super) struct Fixture {
    pub(super) controller: Controller,
    pub(super) config: BrokerConfig,
    pub(super) log: Vec<Batch>,
    rng: Rng,
}

impl Fixture {
    /// One broker, 1, that has registered.
    pub(super) fn new() -> Self {
        Self::with(&[])
    }

    /// One broker with `fixed` in its file.
    pub(super) fn with(fixed: &[(&str, &str)]) -> Self {
        let fixed: Properties =
            fixed.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
        let mut fixture = Self::bare(fixed);
        let level = FeatureLevelRecord {
            name: METADATA_FEATURE.to_owned(),
            feature_level: METADATA_VERSION,
        };
        // A registration's epoch is its offset.
        let registration = registration(&fixture.config, Uuid(fixture.rng.random()), 1);
        fixture.propose(vec![Record::FeatureLevel(level), Record::RegisterBroker(registration)]);
        fixture.commit();
        fixture
    }

    /// A controller with an empty log.
    pub(super) fn bare(fixed: Properties) -> Self {
        let endpoint = Endpoint {
            name: "PLAINTEXT".to_owned(),
            host: "localhost".to_owned(),
            port: 9092,
            security: 0,
        };
        let dir = LogDir { path: "/data".to_owned(), id: Uuid([7; 16]) };
        let config = BrokerConfig::new(BrokerId(1), "cluster", vec![endpoint], vec![dir], fixed)
            .expect("a valid file");
        let mut fixture = Self {
            controller: Controller::default(),
            config,
            log: Vec::new(),
            rng: rng::stream(7, "test"),
        };
        fixture.controller.activate();
        fixture
    }

    pub(super) fn planner(&mut self) -> Planner<'_> {
        Planner { image: self.controller.planned(), config: &self.config, rng: &mut self.rng }
    }

    pub(super) fn propose(&mut self, records: Vec<Record>) {
        let end = self.controller.end();
        let (_, batch) = self.controller.propose(records, Timestamp(1));
        self.log.extend(batch.map(|batch| batch.stamp(end, LeaderEpoch(1))));
    }

    pub(super) fn commit(&mut self) {
        let end = self.controller.end();
        self.controller.commit(end).expect("our own records");
        self.controller.check_all();
    }

    /// Plans, appends and commits.
    pub(super) fn run<R>(&mut self, plan: impl FnOnce(&mut Planner<'_>) -> Plan<R>) -> R {
        let Plan { records, response } = plan(&mut self.planner());
        self.propose(records);
        self.commit();
        response
    }
}

impl Planner<'_> {
    /// Plans `CreateTopics` in a cluster whose brokers have all registered.
    fn create_with_defaults(
        &mut self,
        request: &CreateTopicsRequest,
    ) -> Plan<CreateTopicsResponse> {
        self.create_topics(request, self.image.brokers().len())
    }
}

fn supported((name, min, max): &(&str, i16, i16)) -> BrokerFeature {
    BrokerFeature {
        name: (*name).to_owned(),
        min_supported_version: *min,
        max_supported_version: *max,
    }
}

fn registration(config: &BrokerConfig, incarnation: Uuid, epoch: i64) -> RegisterBrokerRecord {
    let endpoint = |e: &Endpoint| BrokerEndpoint {
        name: e.name.clone(),
        host: e.host.clone(),
        port: e.port,
        security_protocol: e.security,
    };
    RegisterBrokerRecord {
        broker_id: config.id,
        incarnation_id: incarnation,
        broker_epoch: epoch,
        end_points: config.advertised().map(endpoint).collect(),
        features: SUPPORTED.iter().map(supported).collect(),
        rack: config.rack.clone(),
        // A single node is its own controller, so it needs no heartbeat to be unfenced.
        fenced: false,
        log_dirs: config.dirs.iter().map(|dir| dir.id).filter(|id| *id != Uuid::ZERO).collect(),
        ..Default::default()
    }
}
