//! The lag monitor against a node with transactions: markers, aborted records, and offset commits
//! that are open or aborted.

use super::clients::{address, create, produce};
use super::lag::http_ask;
use super::node::{Folder, start, stop};
use klamm::monitoring::lag::{Config, Watcher, monitor};
use klamm_client::consumer::{self, Consumer, GroupConfig};
use klamm_client::io::Common;
use klamm_client::producer::transactional::{self, Command, Event, TransactionalProducer};
use klamm_client::producer::{self, NewRecord, Token};
use klamm_net::client::Client;
use klamm_net::client::admin::Admin;
use klamm_protocol::Response;
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{Offset, ProducerEpoch, ProducerId};
use klamm_protocol::topic::TopicPartition;
use klamm_protocol::wire::api::txn_offset_commit::{
    TxnOffsetCommitRequest, TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic,
};
use klamm_protocol::wire::record::Payload;
use klamm_sys::clock::Clock;
use serde_json::{Value, json};
use std::time::Duration;
use tokio::net::TcpListener;

/// All groups share one partition of `__consumer_offsets`.
const OPTIONS: &[&str] =
    &["offsets.topic.num.partitions=1", "transaction.state.log.num.partitions=1"];

/// A monitor that polls on demand.
pub(crate) struct Watch {
    watcher: Watcher,
    http: String,
}

impl Watch {
    pub(crate) async fn new(broker: &str) -> Self {
        let config = Config::parse(&format!("[cluster.local]\nservers = ['{broker}']"))
            .expect("a valid configuration");
        let (monitor, mut watchers) = monitor(config, Clock::new());
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let http = listener.local_addr().expect("it is bound").to_string();
        tokio::spawn(klamm::monitoring::http::serve(listener, monitor));
        Self { watcher: watchers.remove(0), http }
    }

    pub(crate) async fn get(&self, path: &str) -> Value {
        serde_json::from_str(
            &http_ask(&self.http, "GET", &format!("/v3/kafka/local/{path}")).await.1,
        )
        .expect("JSON")
    }

    /// Polls until the JSON at `path` has this value.
    async fn wait_for(&mut self, path: &str, pointer: &str, value: i64) {
        for _ in 0..200 {
            self.watcher.look().await;
            if self.get(path).await.pointer(pointer) == Some(&json!(value)) {
                return;
            }
            self.watcher.read_for(Duration::from_millis(50), |_| false).await;
        }
        panic!("{pointer} is not {value}: {}", self.get(path).await);
    }

    pub(crate) async fn wait_for_commit(&mut self, group: &str, offset: i64) {
        self.wait_for(&format!("consumer/{group}/lag"), "/status/partitions/0/end/offset", offset)
            .await;
    }

    /// The lag of `billing` once the log has this end offset.
    async fn lag_at(&mut self, log_end: i64) -> Value {
        self.wait_for("topic/words", "/offsets/0", log_end).await;
        self.get("consumer/billing/lag").await["status"]["totallag"].clone()
    }
}

async fn commit(broker: &str, group: &str, offset: i64) {
    let config = consumer::Config {
        group: Some(GroupConfig::new(group)),
        ..consumer::Config::new(Common::new(vec![address(broker)]))
    };
    let mut client = Client::new(Consumer::new(config, 1), Clock::new(), "test");
    let offsets = [(TopicPartition::new("words", 0), Offset(offset))].into();
    client.tell(consumer::Command::Commit { token: Token(1), offsets: Some(offsets) });
    assert_eq!(
        client.event().await,
        consumer::Event::Committed { token: Token(1), outcome: Ok(()) }
    );
}

/// A producer with the transactional id `t`. It aborts the transaction of the one before it.
async fn producer(broker: &str) -> Client<TransactionalProducer> {
    let config =
        transactional::Config::new(producer::Config::new(Common::new(vec![address(broker)])), "t");
    let mut client = Client::new(TransactionalProducer::new(config, 1), Clock::new(), "test");
    assert_eq!(client.event().await, Event::Ready);
    client
}

/// Writes a batch of one record.
async fn send(client: &mut Client<TransactionalProducer>, bytes: usize) {
    let payload = Payload { value: Some(vec![b'x'; bytes].into()), ..Payload::default() };
    client.tell(Command::Send(NewRecord {
        token: Token(0),
        topic: "words".into(),
        partition: None,
        timestamp: None,
        payload,
    }));
    let event = client.event().await;
    assert!(
        matches!(event, Event::Records(producer::Event::Settled { outcome: Ok(_), .. })),
        "{event:?}"
    );
}

async fn end(client: &mut Client<TransactionalProducer>, command: Command) {
    client.tell(command);
    assert_eq!(client.event().await, Event::Ended(Ok(())));
}

#[tokio::test(flavor = "multi_thread")]
async fn trailing_markers_and_aborted_records_are_not_lag() {
    let folder = Folder::new("lag-markers");
    let (node, broker) = start(&folder, OPTIONS).await;
    create(&address(&broker), "words").await;
    let (mut watch, mut client) = (Watch::new(&broker).await, producer(&broker).await);
    send(&mut client, 1).await;
    end(&mut client, Command::Commit(None)).await;
    commit(&broker, "billing", 1).await;
    watch.wait_for_commit("billing", 1).await;
    assert_eq!(watch.lag_at(2).await, 0, "a commit marker");
    assert_eq!(watch.get("consumer/billing/status").await["status"]["status"], "OK");

    send(&mut client, 1).await;
    send(&mut client, 100_000).await;
    assert_eq!(watch.lag_at(4).await, 3, "an open transaction may still commit");
    end(&mut client, Command::Abort).await;
    assert_eq!(watch.lag_at(5).await, 0, "an aborted transaction");
    assert_eq!(Watch::new(&broker).await.lag_at(5).await, 0, "a new monitor finds the same");

    send(&mut client, 1).await;
    end(&mut client, Command::Commit(None)).await;
    assert_eq!(watch.lag_at(7).await, 5, "a committed record at offset 5");
    stop(node).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_open_offset_commit_blocks_no_group_and_is_ignored_once_aborted() {
    let folder = Folder::new("lag-open-commit");
    let (node, broker) = start(&folder, OPTIONS).await;
    create(&address(&broker), "words").await;
    let _first = producer(&broker).await;
    produce(&address(&broker), "words", &vec!["x".to_owned(); 100]).await;
    commit(&broker, "billing", 10).await;
    commit(&broker, "other", 10).await;

    // The producer commits offsets only as it ends a transaction. Its id and epoch are the
    // cluster's first.
    let partitions = vec![TxnOffsetCommitRequestPartition {
        committed_offset: Offset(90),
        ..Default::default()
    }];
    let request = TxnOffsetCommitRequest {
        transactional_id: "t".to_owned(),
        group_id: "billing".to_owned(),
        producer_id: ProducerId(0),
        producer_epoch: ProducerEpoch(0),
        topics: vec![TxnOffsetCommitRequestTopic {
            name: "words".to_owned(),
            partitions,
            ..Default::default()
        }],
        ..Default::default()
    };
    let response = Admin::new(Vec::new()).send_to(&address(&broker), request.into(), 5).await;
    let Ok(Response::TxnOffsetCommit(response)) = response else { panic!("{response:?}") };
    assert_eq!(response.topics[0].partitions[0].error_code, ErrorCode::NONE);

    let mut watch = Watch::new(&broker).await;
    watch.watcher.look().await;
    assert!(watch.watcher.has_read_all());
    assert_eq!(http_ask(&watch.http, "GET", "/burrow/admin/ready").await.0, 200);
    commit(&broker, "other", 20).await;
    watch.wait_for_commit("other", 20).await;

    let _second = producer(&broker).await;
    commit(&broker, "billing", 30).await;
    watch.wait_for_commit("billing", 30).await;
    let window = watch.get("consumer/billing").await["topics"]["words"][0]["offsets"].clone();
    let offsets: Vec<i64> = window
        .as_array()
        .expect("a list")
        .iter()
        .filter_map(|commit| commit["offset"].as_i64())
        .collect();
    assert_eq!(offsets, [10, 30]);
    stop(node).await;
}
