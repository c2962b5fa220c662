//! Continuously fetches the groups' committed offsets, like a lag monitor. This includes times when
//! a new coordinator is still loading them.

use super::tap::Tap;
use crate::random::Random as _;
use crate::workload::script::{Api as _, Client, Outcome, requests};
use crate::workload::{pick, topic_partition_of};
use klamm_checker::history::Key;
use klamm_protocol::id::{CallId, PartitionIndex};
use klamm_protocol::rng;
use klamm_protocol::wire::api::offset_fetch::{
    OffsetFetchRequest, OffsetFetchRequestTopic, OffsetFetchResponse,
};
use std::time::Duration;

const THINK_MAX: Duration = Duration::from_millis(400);

pub(crate) async fn run(mut client: Client, groups: Vec<String>, keys: Vec<Key>, seed: u64) {
    let mut rng = rng::stream(seed, "onlooker");
    loop {
        client.turn(THINK_MAX.mul_f64(rng.random_range(0.0..1.0))).await;
        if let Ok(response) = fetch_offsets(&mut client, &pick(&mut rng, &groups), &keys).await {
            client.follow_redirect(response.error_code);
        }
    }
}

/// Fetches a group's offsets of these keys, and checks them against its ledger.
pub(super) async fn fetch_offsets(
    client: &mut Client,
    group: &str,
    keys: &[Key],
) -> Outcome<OffsetFetchResponse> {
    let partitions = keys.iter().map(|key| topic_partition_of(*key));
    let topics = requests::by_topic(partitions.map(|(name, index)| (name, PartitionIndex(index))))
        .map(|(name, partition_indexes)| OffsetFetchRequestTopic { name, partition_indexes });
    let (group_id, topics) = (group.to_owned(), Some(topics.collect()));
    let (version, request) = OffsetFetchRequest { group_id, topics, ..Default::default() }.encode();
    let (mut tap, call) = (Tap::default(), CallId(0));
    let now = client.now().0;
    tap.on_request(now, call, "", &request, client.shared().borrow_mut().group(group));
    let response = client.exchange(version, request).await?;
    let shared = &mut *client.shared().borrow_mut();
    shared.with_group(group, |ledger| tap.on_response(client.now().0, call, &response, ledger));
    OffsetFetchRequest::decode(response)
}
