//! The released `Broker::handle` and `Broker::poll`, which have the APIs of transactions in envelopes.

use super::cluster::Cluster;
use crate::bench::{Bench, CLIENT};
use klamm_core::broker::io::{Effect, Input};
use klamm_core::id::CorrelationId;
use klamm_core::wire::api::envelope::EnvelopeRequest;
use klamm_core::wire::extension::{Extension, ExtensionKey};
use klamm_core::wire::{ApiKey, RequestHeader};

#[test]
fn released_drivers_carry_a_transaction_between_brokers() {
    for is_v2 in [false, true] {
        let mut cluster = Cluster::new(&[]);
        cluster.trio.driver = |broker, now, input| {
            broker.handle(now, Input::from_current(input).unwrap());
            std::iter::from_fn(|| broker.poll()).map(|effect| effect.into_current().unwrap()).collect()
        };
        let (producer, coordinator) = (cluster.init("id", is_v2), cluster.coordinator());
        let topic = ["a", "b"].into_iter().find(|topic| cluster.trio.leader(topic) != coordinator).unwrap();
        cluster.write(producer, topic, 0, "committed");
        cluster.end(producer, true).unwrap();
        assert_eq!(cluster.read(topic), ["committed"]);
        assert_eq!(cluster.state("id").unwrap(), "CompleteCommit");
    }
}

#[test]
fn a_malformed_envelope_closes_its_connection() {
    let mut bench = Bench::new(&[]);
    let (now, version) = (bench.now(), Extension::newest(ExtensionKey::EndTxn).envelope_version());
    let header = RequestHeader { api: ApiKey::Envelope, version, correlation: CorrelationId(1), client_id: None };
    bench.broker.handle(now, Input::Request { conn: CLIENT, header, body: EnvelopeRequest::default().into(), batches: Vec::new() });
    assert!(matches!(bench.broker.poll(), Some(Effect::Close { conn: CLIENT, why: "the request is malformed" })));
}
