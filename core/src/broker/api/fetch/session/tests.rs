use super::*;
use bytes::Bytes;
use klamm_protocol::id::{BrokerId, ConnId};
use klamm_protocol::rng;
use klamm_protocol::wire::api::fetch::{FetchPartition, FetchTopic, ForgottenTopic};
use klamm_protocol::wire::{Chunk, Records};

const TOKEN: Token = Token { conn: ConnId(1), seq: 0 };
const TOPIC: Uuid = Uuid([1; 16]);

fn request(
    session_id: i32,
    session_epoch: i32,
    partitions: &[i32],
    forgotten: &[i32],
) -> FetchRequest {
    let partition =
        |number: &i32| FetchPartition { partition: PartitionIndex(*number), ..Default::default() };
    let topic = FetchTopic {
        topic_id: TOPIC,
        partitions: partitions.iter().map(partition).collect(),
        ..Default::default()
    };
    let forgotten = ForgottenTopic {
        topic_id: TOPIC,
        partitions: forgotten.iter().map(|number| PartitionIndex(*number)).collect(),
        ..Default::default()
    };
    FetchRequest {
        session_id,
        session_epoch,
        topics: vec![topic],
        forgotten_topics_data: vec![forgotten],
        ..Default::default()
    }
}

fn sender(is_replica: bool) -> Sender {
    Sender { version: 13, replica: is_replica.then_some((BrokerId(2), 1)), ..Sender::default() }
}

fn arrival(at: Instant) -> Arrival {
    Arrival { token: TOKEN, at, review_interval: Duration::from_secs(5) }
}

fn numbers(entries: &[PartitionRequest]) -> Vec<i32> {
    entries.iter().map(|entry| entry.partition.0).collect()
}

/// Builds a response in which the partitions in `full` have records. Returns the partitions that it
/// includes.
fn answer(
    sessions: &mut Sessions,
    (context, entries): (SessionContext, Vec<PartitionRequest>),
    full: &[i32],
) -> Vec<i32> {
    let records = |entry: &PartitionRequest| {
        full.contains(&entry.partition.0)
            .then(|| Records(vec![Chunk::Bytes(Bytes::from_static(b"x"))]))
    };
    let data = |entry: &PartitionRequest| PartitionData {
        partition_index: entry.partition,
        records: records(entry),
        ..Default::default()
    };
    let results = entries.iter().map(data).collect();
    let response = sessions.answer(13, context, &entries, results);
    response
        .responses
        .iter()
        .flat_map(|topic| &topic.partitions)
        .map(|result| result.partition_index.0)
        .collect()
}

#[test]
fn a_repeated_partition_keeps_its_first_position_and_its_last_values() {
    let mut request = request(0, -1, &[2, 0, 2, 1, 0, 2], &[]);
    request.topics[0]
        .partitions
        .iter_mut()
        .zip(0..)
        .for_each(|(partition, offset)| partition.fetch_offset = Offset(offset));
    let entries: Vec<_> =
        partitions_of(&request).iter().map(|entry| (entry.partition.0, entry.offset.0)).collect();
    assert_eq!(entries, [(2, 5), (0, 4), (1, 3)]);
}

#[test]
fn results_are_grouped_by_topic_without_copying_the_first_topic() {
    let (mut request, other) =
        (request(0, -1, &[0, 1], &[]), request(0, -1, &[5, 6, 7], &[]).topics.remove(0));
    request.topics.push(FetchTopic { topic_id: Uuid([2; 16]), ..other });
    let entries = partitions_of(&request);
    let results: Vec<_> = entries
        .iter()
        .map(|entry| PartitionData { partition_index: entry.partition, ..Default::default() })
        .collect();
    let memory = results.as_ptr();
    let topics =
        Sessions::new(1).answer(13, SessionContext::Sessionless, &entries, results).responses;
    let indexes = |at: usize| {
        topics[at].partitions.iter().map(|result| result.partition_index.0).collect::<Vec<_>>()
    };
    assert_eq!(
        (topics.len(), topics[0].topic_id, indexes(0), indexes(1)),
        (2, TOPIC, vec![0, 1], vec![5, 6, 7])
    );
    assert_eq!(topics[0].partitions.as_ptr(), memory);
}

#[test]
fn a_session_is_evicted_only_when_idle_or_for_a_follower() {
    let mut sessions = Sessions::new(1);
    let mut rng = rng::stream(7, "fetch sessions");
    let mut creates_session = |is_replicas, at| {
        let now = Instant::default().after(Duration::from_secs(at));
        let (context, _) = sessions
            .open(&sender(is_replicas), request(0, 0, &[0], &[]), arrival(now), &mut rng)
            .expect("a full fetch is never rejected");
        matches!(context, SessionContext::New(_))
    };
    assert!(creates_session(false, 0));
    assert!(!creates_session(false, 119));
    assert!(creates_session(false, 120));
    assert!(creates_session(true, 121));
    assert!(!creates_session(false, 122) && !creates_session(true, 122));
    assert!(creates_session(false, 241));
}

#[test]
fn partitions_with_records_move_to_the_end_and_only_changes_are_sent() {
    let mut sessions = Sessions::new(1);
    let mut rng = rng::stream(7, "fetch sessions");
    let mut open = |sessions: &mut Sessions, request| {
        sessions
            .open(&sender(false), request, arrival(Instant::default()), &mut rng)
            .expect("a session")
    };
    let (context, entries) = open(&mut sessions, request(0, 0, &[0, 1, 2], &[]));
    let SessionContext::New(id) = context else { panic!("{context:?}") };
    assert_eq!(numbers(&entries), [0, 1, 2]);
    assert_eq!(
        answer(&mut sessions, (context, entries), &[0]),
        [0, 1, 2],
        "the first response is full"
    );
    let opened = open(&mut sessions, request(id, 1, &[], &[]));
    assert_eq!(numbers(&opened.1), [1, 2, 0]);
    assert_eq!(answer(&mut sessions, opened, &[1, 0]), [1, 0]);
    let opened = open(&mut sessions, request(id, 2, &[2], &[1]));
    assert_eq!(numbers(&opened.1), [2, 0], "1 is removed, and updating 2 keeps its position");
    assert_eq!(answer(&mut sessions, opened, &[]), [0; 0]);
    let opened = open(&mut sessions, request(id, 3, &[1], &[]));
    assert_eq!(numbers(&opened.1), [2, 0, 1]);
    assert_eq!(answer(&mut sessions, opened, &[]), [1], "a newly added partition is included");
    let mut newer = request(id, 4, &[2], &[]);
    newer.topics[0].partitions[0].current_leader_epoch = LeaderEpoch(5);
    let opened = open(&mut sessions, newer);
    assert_eq!(
        answer(&mut sessions, opened, &[]),
        [2],
        "a partition with a new leader epoch is included"
    );
}

#[test]
fn a_partition_whose_read_fails_moves_to_the_end() {
    let (mut sessions, mut rng) = (Sessions::new(1), rng::stream(7, "fetch sessions"));
    let (context, entries) = sessions
        .open(&sender(false), request(0, 0, &[0, 1], &[]), arrival(Instant(0)), &mut rng)
        .expect("a session");
    let results = vec![
        PartitionData { error_code: ErrorCode::KAFKA_STORAGE_ERROR, ..Default::default() },
        PartitionData::default(),
    ];
    let id = sessions.answer(13, context, &entries, results).session_id;
    let (_, entries) = sessions
        .open(&sender(false), request(id, 1, &[], &[]), arrival(Instant(0)), &mut rng)
        .expect("a session");
    assert_eq!(numbers(&entries), [1, 0]);
}

#[test]
fn an_idle_partition_is_examined_again_when_it_changes_is_named_or_is_reviewed() {
    let (mut sessions, mut rng) = (Sessions::new(1), rng::stream(7, "fetch sessions"));
    let partition = |index| PartitionId { topic: TOPIC, index: PartitionIndex(index) };
    let (mut id, mut epoch) = (0, 0);
    // After each response, all partitions are idle.
    let mut fetch =
        |sessions: &mut Sessions, is_replica, named: &[i32], forgotten: &[i32], second| {
            let arrival = arrival(Instant::default().after(Duration::from_secs(second)));
            let (context, entries) = sessions
                .open(&sender(is_replica), request(id, epoch, named, forgotten), arrival, &mut rng)
                .expect("a session");
            (id, epoch) = (context.id().expect("a session"), epoch + 1);
            sessions
                .deactivate(context, TOKEN, |request, _, _| Some(partition(request.partition.0)));
            numbers(&entries)
        };
    assert_eq!(fetch(&mut sessions, false, &[0, 1, 2, 3], &[], 0), [0, 1, 2, 3]);
    assert_eq!(fetch(&mut sessions, false, &[], &[3], 1), [0; 0]);
    assert_eq!(sessions.activate_next(partition(3)), None, "it has left the session");
    assert_eq!(
        sessions.activate_next(partition(2)).map(|(_, token, request)| (token, request.id)),
        Some((TOKEN, Some(partition(2))))
    );
    assert_eq!(fetch(&mut sessions, false, &[0], &[], 4), [0, 2]);
    assert_eq!(fetch(&mut sessions, false, &[], &[], 5), [0, 1, 2], "the review is due");
    assert_eq!(fetch(&mut sessions, false, &[], &[], 6), [0; 0]);
    assert_eq!(fetch(&mut sessions, true, &[], &[], 6), [0, 1, 2], "the sender has changed");
    sessions
        .open(&sender(true), request(id, -1, &[], &[]), arrival(Instant::default()), &mut rng)
        .expect("it closes the session");
    assert!(sessions.idle.is_empty());
}

#[test]
fn an_emptied_session_is_reported_as_closed() {
    let (mut sessions, mut rng) = (Sessions::new(1), rng::stream(7, "fetch sessions"));
    let mut open = |request| {
        sessions
            .open(&sender(false), request, arrival(Instant::default()), &mut rng)
            .expect("a valid request")
    };
    let id = open(request(0, 0, &[0, 1], &[])).0.id().expect("a session");
    assert_eq!(numbers(&open(request(id, 1, &[], &[0])).1), [1]);
    assert_eq!(open(request(id, 2, &[], &[1])), (SessionContext::Sessionless, Vec::new()));
}
