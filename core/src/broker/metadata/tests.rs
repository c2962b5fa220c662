use super::snapshots::SnapshotFile;
use super::{MetadataEvent, MetadataManager};
use crate::broker::Effect;
use crate::broker::context::Phase;
use crate::broker::fixture::{
    Fixture, ME, PEER, T0, config, corrupt_at, found_metadata_log, partition, recovered, topic,
};
use crate::broker::io::Halt;
use crate::broker::replica::METADATA;
use bytes::Bytes;
use klamm_config::Durability;
use klamm_log::log::snapshot::SnapshotId;
use klamm_log::log::{Log, Recovered};
use klamm_log::store::{StoreOp, Stored};
use klamm_metadata::controller::Image;
use klamm_protocol::id::{LeaderEpoch, LogId, Offset};
use klamm_protocol::testing::panics;
use klamm_protocol::time::Timestamp;

fn active(properties: &[(&str, &str)]) -> (Fixture, MetadataManager) {
    let mut f = Fixture::new(config(properties), recovered(Vec::new(), &[]));
    let mut metadata = f.lead_metadata();
    metadata.activate(&mut f.cx, &mut f.replicas);
    (f, metadata)
}

/// A node that has begun to load this log.
fn loading(log: Recovered, files: &[(&str, &[u8])]) -> (Fixture, MetadataManager) {
    let mut f = Fixture::new(config(&[]), recovered(vec![found_metadata_log(Ok(log))], files));
    let mut metadata = f.open_metadata();
    metadata.load(&mut f.cx, &mut f.replicas);
    f.events();
    (f, metadata)
}

#[test]
fn the_only_voter_elects_itself_and_commits_its_leader_change() {
    let mut f = Fixture::loading();
    let metadata = f.lead_metadata();
    assert_eq!(f.cx.controller().map(|(id, _)| *id), Some(ME));
    assert_eq!(
        (metadata.applied(), metadata.is_active()),
        (f.replicas.log(METADATA).unwrap().end(), false)
    );
    assert!(metadata.applied() > Offset::ZERO);
}

#[test]
fn a_response_that_is_arriving_outlasts_the_fetch_timeout() {
    for (voters, is_observer) in [("2@b:9093", true), ("1@a:9093,2@b:9093,3@c:9093", false)] {
        let mut f = Fixture::new(
            config(&[("controller.quorum.voters", voters)]),
            recovered(Vec::new(), &[]),
        );
        let mut metadata = f.open_metadata();
        f.run_metadata(&mut metadata);
        metadata.on_leader_hint(&mut f.cx, &f.replicas, LeaderEpoch(1), PEER, None);
        f.run_metadata(&mut metadata);
        metadata.fetch_if_idle(&mut f.cx, &f.replicas);
        let (fetch, _) = f.calls().pop().unwrap();
        for _ in 0..2 {
            f.advance_ms(1100);
            f.run_metadata(&mut metadata);
            metadata.on_receiving(&mut f.cx, &f.replicas, fetch);
        }
        let is_cancelled = |effect: &Effect| {
            matches!(effect, Effect::HangUp { call } if *call == fetch).then_some(())
        };
        assert!(f.take(is_cancelled).is_empty());
        assert_eq!(f.calls().is_empty(), is_observer, "a voter asks for pre-votes");
    }
}

#[test]
fn a_proposal_is_applied_to_the_image_and_the_replicas_only_once_it_is_committed() {
    let (mut f, mut metadata) = active(&[]);
    let id = metadata.propose(
        &mut f.cx,
        &mut f.replicas,
        vec![topic("t"), partition(T0, &[ME], &[ME], 0)],
    );
    assert!(
        metadata.planned().topic("t").is_some()
            && metadata.image().topic("t").is_none()
            && f.replicas.get(T0).is_none()
    );
    let events = f.run_metadata(&mut metadata);
    let [MetadataEvent::Committed { proposals, creating, .. }] = &events[..] else {
        panic!("{events:?}")
    };
    assert_eq!((proposals, creating), (&vec![id], &[T0].into()));
    assert!(metadata.image().topic("t").is_some() && f.replicas.log(T0).is_some());
    metadata.check(&f.cx, &f.replicas);
}

#[test]
fn a_snapshot_is_written_after_the_interval_and_restores_the_image() {
    let (mut f, mut metadata) = active(&[("metadata.log.max.snapshot.interval.ms", "1000")]);
    metadata.propose(&mut f.cx, &mut f.replicas, vec![topic("t")]);
    f.run_metadata(&mut metadata);
    assert!(!metadata.has_snapshot());
    f.advance_ms(1000);
    metadata.snapshot_if_due(&mut f.cx, &f.replicas, 0);
    let Some((_, StoreOp::Save { name, bytes, .. })) =
        f.op(|op| matches!(op, StoreOp::Save { .. }))
    else {
        panic!("no snapshot")
    };

    let log = f.replicas.log(METADATA).unwrap();
    let (_, restarted) = loading(
        Recovered { end: log.end(), epochs: log.epochs().clone(), ..Recovered::empty() },
        &[(&name, &bytes)],
    );
    assert_eq!((restarted.applied(), restarted.image()), (metadata.applied(), metadata.image()));
}

#[test]
fn a_single_node_halts_if_the_replay_finds_corruption() {
    let (mut f, mut metadata) = loading(Recovered { end: Offset(3), ..Recovered::empty() }, &[]);
    let (ticket, _) =
        f.op(|op| matches!(op, StoreOp::Load { from: Offset(0), until: Offset(3), .. })).unwrap();
    metadata.on_stored(&mut f.cx, &mut f.replicas, ticket, Err(corrupt_at(1)));
    assert_eq!(
        f.halts(),
        [Halt::Metadata {
            why: "the metadata log is corrupt at offset 1: bad checksum".to_owned()
        }]
    );
    assert!(metadata.quorum().is_none());
}

#[test]
fn a_node_stopped_during_the_replay_does_not_join_the_quorum() {
    let (f, _) = active(&[]);
    let log = f.replicas.log(METADATA).unwrap();
    let found = Recovered { end: log.end(), epochs: log.epochs().clone(), ..Recovered::empty() };
    let batches = f.appended(METADATA);
    for (phase, joins) in [(Phase::Loading, true), (Phase::Stopping, false)] {
        let (mut f, mut metadata) = loading(found.clone(), &[]);
        let (ticket, _) = f.op(|op| matches!(op, StoreOp::Load { .. })).unwrap();
        f.cx.status_mut().set_phase(phase);
        metadata.on_stored(&mut f.cx, &mut f.replicas, ticket, Ok(Stored::Loaded(batches.clone())));
        assert_eq!(
            (
                metadata.quorum().is_some(),
                matches!(metadata.poll_event(), Some(MetadataEvent::Loaded))
            ),
            (joins, joins)
        );
        assert!(
            !f.cx.status().has_caught_up(),
            "a replica in the unread metadata must not count as new"
        );
    }
}

#[test]
fn snapshots_and_the_applied_offset_lie_within_the_log() {
    let check = |snapshots: &[i64], applied| {
        let (mut f, mut metadata) = loading(Recovered::empty(), &[]);
        let found = Recovered { start: Offset(5), end: Offset(9), ..Recovered::empty() };
        f.replicas.update_log(&mut f.cx, METADATA, |log, _| {
            *log = Log::new(LogId(0), log.name().to_owned(), Durability::Fsync, found)
        });
        let file = SnapshotFile::new(&f.cx, &Bytes::new(), Timestamp(0));
        snapshots.iter().for_each(|end| {
            metadata.snapshots.insert(SnapshotId { end: Offset(*end), epoch: LeaderEpoch(0) }, file)
        });
        metadata.images.restore(Image::default(), Offset(applied), Timestamp(0));
        metadata.check(&f.cx, &f.replicas);
    };
    check(&[5, 7], 9);
    panics("the metadata log starts at 5, but the newest snapshot ends at 4", || check(&[4], 9));
    panics("a snapshot ends below 5", || check(&[4, 7], 9));
    panics("metadata is applied up to 4, but the log spans 5 to 9", || check(&[5], 4));
    panics("metadata is applied up to 10, but the log spans 5 to 9", || check(&[5], 10));
}
