use super::{Lifecycle, LifecycleEvent};
use crate::broker::RecoveredNode;
use crate::broker::context::{Context, Phase};
use crate::broker::fixture::{
    BROKER_EPOCH, CONTROLLER, Fixture, ME, PEER, T0, address, batch, catches, config,
    config_with_dirs, corrupt_at, dir_id, found_log, recovered, registration,
};
use crate::broker::io::{Halt, Unreachable};
use crate::broker::metadata::MetadataManager;
use bytes::Bytes;
use klamm_config::Durability;
use klamm_log::files::EPOCH_FILE;
use klamm_log::log::FoundDir;
use klamm_log::store::{StoreOp, Stored};
use klamm_protocol::error::ErrorCode;
use klamm_protocol::id::{CallId, DirId, LogId};
use klamm_protocol::probe::Mutation;
use klamm_protocol::wire::api::broker_heartbeat::BrokerHeartbeatResponse;
use klamm_protocol::wire::api::broker_registration::BrokerRegistrationResponse;
use klamm_protocol::{Request, Response};
use std::collections::BTreeMap;

struct Test {
    f: Fixture,
    metadata: MetadataManager,
    lifecycle: Lifecycle,
}

impl Test {
    /// A broker that has sent its first registration to `CONTROLLER`.
    fn joining() -> Self {
        let mut f = Fixture::loading();
        let lifecycle = Lifecycle::new(&f.cx, &RecoveredNode::default(), &f.files);
        let mut t = Self { metadata: f.lead_metadata(), f, lifecycle };
        t.lifecycle.join(&mut t.f.cx, t.metadata.image(), &mut t.f.replicas);
        t.wait_ms(0);
        t.f.notes();
        t
    }

    /// A broker that has registered, and has sent its first heartbeat.
    fn registered() -> Self {
        let mut t = Self::joining();
        let (call, _) = t.sent().unwrap();
        t.respond(
            call,
            BrokerRegistrationResponse { broker_epoch: BROKER_EPOCH, ..Default::default() },
        );
        t.lifecycle.heartbeat_now(&t.f.cx);
        t.wait_ms(0);
        assert!(t.sent().is_none(), "no heartbeat is sent before the epoch is on disk");
        let (ticket, op) =
            t.f.op(|op| matches!(op, StoreOp::Save { name, .. } if name == EPOCH_FILE)).unwrap();
        let outcome = t.f.execute(ticket, op);
        t.lifecycle.on_stored(&mut t.f.cx, &mut t.f.replicas, &outcome);
        t.wait_ms(0);
        t
    }

    /// The metadata shows this broker and another one as unfenced.
    fn unfence(&mut self) {
        let incarnation = self.f.cx.status().incarnation();
        self.metadata.activate(&mut self.f.cx, &mut self.f.replicas);
        self.metadata.propose(
            &mut self.f.cx,
            &mut self.f.replicas,
            [ME, PEER].map(|id| registration(id, incarnation)).into(),
        );
        self.f.run_metadata(&mut self.metadata);
        self.lifecycle.on_metadata_changed(&mut self.f.cx, &self.metadata, &mut self.f.replicas);
    }

    /// A running broker that has been asked to stop, with the call of the heartbeat that says so.
    fn in_controlled_shutdown() -> (Self, CallId) {
        let mut t = Self::registered();
        let (call, _) = t.sent().unwrap();
        t.respond(call, BrokerHeartbeatResponse::default());
        t.unfence();
        t.lifecycle.request_shutdown(&mut t.f.cx, &mut t.metadata, &mut t.f.replicas);
        t.wait_ms(0);
        let Some((call, Request::BrokerHeartbeat(heartbeat))) = t.sent() else {
            panic!("no heartbeat is sent")
        };
        assert!(heartbeat.want_shut_down);
        (t, call)
    }

    fn wait_ms(&mut self, ms: u64) {
        self.f.advance_ms(ms);
        self.f.cx.set_controller(Some((CONTROLLER, address(CONTROLLER))));
        while self.lifecycle.deadline().is_some_and(|(at, _)| at <= self.f.cx.now()) {
            self.lifecycle.on_timer(&mut self.f.cx, &mut self.metadata, &mut self.f.replicas);
        }
    }

    fn sent(&mut self) -> Option<(CallId, Request)> {
        self.f.calls().pop()
    }

    fn respond(&mut self, call: CallId, body: impl Into<Response>) {
        self.lifecycle.on_response(
            &mut self.f.cx,
            &mut self.metadata,
            &mut self.f.replicas,
            call,
            Ok(body.into()),
        );
    }

    fn registration_ends_with(&mut self, error_code: ErrorCode) {
        let response =
            BrokerRegistrationResponse { error_code, broker_epoch: 9, ..Default::default() };
        self.lifecycle.on_registration_response(&mut self.f.cx, Ok(response.into()));
    }

    /// The reasons to halt, once all store operations have completed.
    fn halts(&mut self) -> Vec<Halt> {
        self.drain();
        self.drain();
        self.f.halts()
    }

    /// Completes the store operations in flight, and lets a shutdown go on.
    fn drain(&mut self) {
        while let Some((ticket, _)) = self.f.op(|_| true) {
            self.f.cx.complete_ticket(ticket);
        }
        self.lifecycle.halt_if_drained(&mut self.f.cx, &mut self.f.replicas);
    }
}

#[test]
fn each_registration_failure_is_logged_once_until_the_broker_registers() {
    let mut t = Test::joining();
    for _ in 0..3 {
        t.registration_ends_with(ErrorCode::DUPLICATE_BROKER_REGISTRATION);
        t.registration_ends_with(ErrorCode::INCONSISTENT_CLUSTER_ID);
        t.registration_ends_with(ErrorCode::NOT_CONTROLLER);
        t.lifecycle.on_registration_response(&mut t.f.cx, Err(Unreachable::Refused));
    }
    let [duplicate, cluster, refused] = t.f.notes().try_into().unwrap();
    assert!(
        duplicate.contains("DUPLICATE_BROKER_REGISTRATION")
            && duplicate.contains("If two have node.id=1, stop one"),
        "{duplicate}"
    );
    assert!(
        cluster.contains("INCONSISTENT_CLUSTER_ID") && cluster.contains("cluster c"),
        "{cluster}"
    );
    assert!(
        refused.contains("the active controller") && refused.ends_with("connection refused"),
        "{refused}"
    );
    t.registration_ends_with(ErrorCode::NONE);
    assert_eq!(t.f.notes(), ["registered with the controller (broker epoch 9)"]);
    t.registration_ends_with(ErrorCode::DUPLICATE_BROKER_REGISTRATION);
    assert_eq!(t.f.notes().len(), 1);
}

#[test]
fn a_broker_that_cannot_register_in_time_halts_with_the_last_failure() {
    let mut t = Test::joining();
    t.registration_ends_with(ErrorCode::INCONSISTENT_CLUSTER_ID);
    t.wait_ms(59_000);
    assert_eq!(t.halts(), []);
    t.wait_ms(1000);
    let [Halt::Unregistered { why }] = &t.halts()[..] else { panic!("the broker did not halt") };
    assert!(
        why.contains("initial.broker.registration.timeout.ms=60000: INCONSISTENT_CLUSTER_ID"),
        "{why}"
    );
}

#[test]
fn the_registration_timeout_applies_only_to_the_first_registration() {
    let mut t = Test::joining();
    t.registration_ends_with(ErrorCode::NONE);
    t.registration_ends_with(ErrorCode::DUPLICATE_BROKER_REGISTRATION);
    t.wait_ms(61_000);
    assert_eq!((t.f.cx.phase(), t.halts()), (Phase::Joining, vec![]));
}

#[test]
fn a_broker_serves_once_the_metadata_shows_it_unfenced() {
    let mut t = Test::registered();
    let (call, _) = t.sent().unwrap();
    t.respond(call, BrokerHeartbeatResponse { is_fenced: false, ..Default::default() });
    assert_eq!(t.f.cx.phase(), Phase::Joining);
    t.unfence();
    assert_eq!(t.f.cx.phase(), Phase::Running);
    assert_eq!(t.lifecycle.events, [LifecycleEvent::Registered, LifecycleEvent::Serving]);
}

#[test]
fn a_broker_with_a_stale_epoch_registers_again_and_presents_that_epoch() {
    let mut t = Test::registered();
    let (call, _) = t.sent().unwrap();
    t.respond(
        call,
        BrokerHeartbeatResponse { error_code: ErrorCode::STALE_BROKER_EPOCH, ..Default::default() },
    );
    t.wait_ms(20);
    assert!(
        matches!(t.sent(), Some((_, Request::BrokerRegistration(request))) if request.previous_broker_epoch == BROKER_EPOCH)
    );
}

#[test]
fn a_controlled_shutdown_waits_for_the_controller_and_then_for_the_store() {
    let (mut t, call) = Test::in_controlled_shutdown();
    assert_eq!(t.f.cx.phase(), Phase::Running);
    t.respond(call, BrokerHeartbeatResponse { should_shut_down: true, ..Default::default() });
    t.f.cx.store(StoreOp::Sync { log: LogId(0) });
    t.lifecycle.halt_if_drained(&mut t.f.cx, &mut t.f.replicas);
    assert_eq!((t.f.cx.phase(), t.f.halts()), (Phase::Stopping, vec![]));
    assert_eq!([(); 2].map(|()| t.halts()), [vec![Halt::Stopped], vec![]]);
}

#[test]
fn a_log_that_grows_during_the_shutdown_gets_its_snapshot_last() {
    fn test() {
        let mut t = Test::joining();
        t.f = Fixture::hosting(&[PEER, ME], &[PEER, ME]);
        let mut saved = Vec::new();
        let mut step = |t: &mut Test| {
            t.lifecycle.halt_if_drained(&mut t.f.cx, &mut t.f.replicas);
            let is_snapshot =
                |name: &&String| name.starts_with("t-0/") && name.ends_with(".snapshot");
            while let Some((ticket, op)) =
                t.f.op(|op| matches!(op, StoreOp::Save { name, .. } if is_snapshot(&name)))
            {
                t.f.cx.complete_ticket(ticket);
                saved.extend(if let StoreOp::Save { name, .. } = op {
                    name[4..24].parse::<i64>().ok()
                } else {
                    None
                });
            }
            t.f.flush();
        };
        assert!(t.f.replicas.append_as_follower(&mut t.f.cx, T0, &batch(0, 0), false));
        t.lifecycle.stop(&mut t.f.cx, &mut t.metadata, &mut t.f.replicas, Halt::Stopped);
        step(&mut t);
        step(&mut t);
        let end = t.f.replicas.get(T0).and_then(|partition| partition.open_log()).unwrap().end();
        let late = batch(end.0, 0);
        assert!(t.f.replicas.append_as_follower(&mut t.f.cx, T0, &late, false));
        step(&mut t);
        step(&mut t);
        assert_eq!(saved, [end.0, late.header().next_offset().0]);
        assert_eq!(t.halts(), [Halt::Stopped]);
    }
    test();
    catches(Mutation::SavedBeforeDrain, test);
}

#[test]
fn a_controlled_shutdown_times_out() {
    let (mut t, _) = Test::in_controlled_shutdown();
    t.wait_ms(9999);
    assert_eq!(t.halts(), []);
    t.wait_ms(1);
    assert_eq!(t.halts(), [Halt::Stopped]);
}

/// The epoch that a broker with two directories presents. `clean` says for each recovered directory
/// whether it was shut down cleanly.
fn previous_epoch(durability: Durability, clean: &[bool], has_corrupt_log: bool) -> Option<i64> {
    let dirs = (0..).zip(clean).map(|(dir, is_clean)| {
        let logs = (dir == 0 && has_corrupt_log)
            .then(|| found_log("t-0", Err(corrupt_at(0))))
            .into_iter()
            .collect();
        FoundDir {
            dir: DirId(dir),
            id: dir_id(dir),
            clean: is_clean.then(Bytes::new),
            logs,
            saved: BTreeMap::new(),
        }
    });
    let files = [(EPOCH_FILE.to_owned(), Bytes::from(format!("5 {durability:?}\n")))].into();
    let cx = Context::new(config_with_dirs(2, &[]), 7);
    Lifecycle::new(&cx, &RecoveredNode { dirs: dirs.collect(), ..Default::default() }, &files)
        .epoch_file
        .previous()
}

#[test]
fn under_fsync_the_previous_epoch_survives_a_crash_and_a_corrupt_log() {
    for clean in [&[true, true][..], &[false, false], &[true], &[false]] {
        assert_eq!(
            [false, true].map(|is_corrupt| previous_epoch(Durability::Fsync, clean, is_corrupt)),
            [Some(5); 2],
            "{clean:?}"
        );
    }
}

#[test]
fn in_page_cache_mode_the_previous_epoch_needs_a_clean_shutdown_of_all_directories() {
    assert_eq!(previous_epoch(Durability::PageCache, &[true, true], false), Some(5));
    for clean in [&[true, false][..], &[true], &[false, false]] {
        assert_eq!(previous_epoch(Durability::PageCache, clean, false), None, "{clean:?}");
    }
}

#[test]
fn a_broker_stopped_while_loading_still_removes_an_epoch_that_a_crash_invalidated() {
    for (file, is_removed) in [("5 PageCache\n", true), ("unclean Fsync\n", false)] {
        let found = || recovered(Vec::new(), &[(EPOCH_FILE, file.as_bytes())]);
        let mut f = Fixture::new(config(&[]), found());
        let (mut lifecycle, mut metadata) =
            (Lifecycle::new(&f.cx, &found(), &f.files), f.open_metadata());
        f.complete(|op| matches!(op, StoreOp::Create { .. }), Ok(Stored::Done));
        lifecycle.request_shutdown(&mut f.cx, &mut metadata, &mut f.replicas);
        assert_eq!(lifecycle.previous_epoch(), None);
        assert_eq!(
            f.op(|op| matches!(op, StoreOp::Remove { name, .. } if name == EPOCH_FILE)).is_some(),
            is_removed,
            "{file}"
        );
    }
}
