use super::{CONTROL_TIMEOUT, Calls, Context, Operations, TimerKind, Timers, earliest};
use crate::broker::Effect;
use crate::broker::SecurityEvent;
use crate::broker::fixture::{CONTROLLER, Fixture, ME, PEER, address, at_ms, config};
use crate::broker::io::{Lane, Peer};
use klamm_log::store::StoreOp;
use klamm_protocol::id::{BrokerId, CallId, ConnId, DirId, LogId};
use klamm_protocol::passes;
use klamm_protocol::wire::api::api_versions::ApiVersionsRequest;
use std::time::Duration;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Named(&'static str);

impl TimerKind for Named {
    fn reason(self) -> &'static str {
        self.0
    }
}

fn send(f: &mut Fixture, calls: &mut Calls<&'static str>, to: BrokerId, purpose: &'static str) {
    let peer = Peer { id: to, address: address(to), lane: Lane::Control };
    calls.send(&mut f.cx, peer, ApiVersionsRequest::default(), Duration::from_secs(1), purpose);
}

fn hang_ups(f: &mut Fixture) -> Vec<CallId> {
    f.take(|effect| if let Effect::HangUp { call } = effect { Some(*call) } else { None })
}

#[test]
fn timers_expire_in_order_and_not_early() {
    let (mut f, mut timers) = (Fixture::loading(), Timers::default());
    timers.set(&f.cx, Duration::from_millis(20), Named("late"));
    timers.set(&f.cx, Duration::from_millis(10), Named("early"));
    assert_eq!(
        earliest([None, Some((at_ms(11), "other")), timers.deadline()]),
        Some((at_ms(10), "early"))
    );
    f.advance_ms(9);
    assert_eq!(timers.pop_expired(&f.cx), None);
    f.advance_ms(11);
    assert_eq!(
        [(); 3].map(|()| timers.pop_expired(&f.cx)),
        [Some(Named("early")), Some(Named("late")), None]
    );
}

#[test]
fn cancel_removes_one_timer_and_reset_replaces_all_equal_ones() {
    let (f, mut timers) = (Fixture::loading(), Timers::default());
    [1, 2, 3].into_iter().for_each(|ms| timers.set_at(at_ms(ms), Named("a")));
    timers.set_at(at_ms(9), Named("b"));
    timers.cancel(at_ms(1), Named("a"));
    assert_eq!(timers.deadline(), Some((at_ms(2), "a")));
    timers.reset(&f.cx, Duration::from_millis(10), Named("a"));
    assert_eq!(timers.deadline(), Some((at_ms(9), "b")));
    assert!(timers.is_set(Named("a")));
}

#[test]
fn a_call_that_times_out_is_hung_up_and_its_late_response_is_dropped() {
    let (mut f, mut calls) = (Fixture::loading(), Calls::default());
    send(&mut f, &mut calls, PEER, "a");
    let (call, _) = f.calls().pop().unwrap();
    f.advance_ms(999);
    assert_eq!(f.cx.pop_expired_call(), None);
    f.advance_ms(1);
    assert_eq!(
        (f.cx.pop_expired_call(), hang_ups(&mut f), calls.take(call)),
        (Some(call), vec![call], Some("a"))
    );
    assert!(!f.cx.complete_call(call) && f.cx.call_deadline().is_none());
}

#[test]
fn a_call_does_not_time_out_while_its_response_is_arriving() {
    passes!("a call's timeout restarts because a long response is arriving");
    let (mut f, mut calls) = (Fixture::loading(), Calls::default());
    send(&mut f, &mut calls, PEER, "a");
    let (call, _) = f.calls().pop().unwrap();
    for _ in 0..3 {
        f.cx.restart_call_timeout(call);
        f.advance_ms(999);
        assert_eq!(f.cx.pop_expired_call(), None);
    }
    f.advance_ms(1);
    assert_eq!(f.cx.pop_expired_call(), Some(call));
    f.cx.restart_call_timeout(call);
    assert!(f.cx.call_deadline().is_none());
}

#[test]
fn a_response_from_a_previous_controller_gets_no_more_time() {
    let (mut f, mut calls) = (Fixture::loading(), Calls::default());
    f.cx.set_controller(Some((CONTROLLER, address(CONTROLLER))));
    assert!(calls.send_to_controller(&mut f.cx, Lane::Control, ApiVersionsRequest::default(), ()));
    let (call, _) = f.calls().pop().unwrap();
    f.cx.expire_calls_to_previous_controllers(BrokerId(77));
    let deadline = f.cx.call_deadline();
    f.advance_ms(100);
    f.cx.restart_call_timeout(call);
    assert_eq!(f.cx.call_deadline(), deadline);
}

#[test]
fn cancelling_a_purpose_leaves_other_calls_in_flight() {
    let (mut f, mut calls) = (Fixture::loading(), Calls::default());
    ["a", "b", "a"].into_iter().for_each(|purpose| send(&mut f, &mut calls, PEER, purpose));
    let ids: Vec<CallId> = f.calls().into_iter().map(|(call, _)| call).collect();
    calls.cancel(&mut f.cx, &"a");
    assert_eq!(hang_ups(&mut f), [ids[0], ids[2]]);
    assert!(!calls.is_in_flight(&"a") && calls.is_in_flight(&"b") && f.cx.complete_call(ids[1]));
}

#[test]
fn a_call_to_this_node_causes_no_network_effect() {
    let (mut f, mut calls) = (Fixture::loading(), Calls::default());
    send(&mut f, &mut calls, ME, "a");
    assert!(f.cx.poll_local_request().is_some_and(|(call, ..)| calls.contains(call)));
    calls.cancel(&mut f.cx, &"a");
    assert!(f.cx.poll_effect().is_none());
}

#[test]
fn a_call_to_the_controller_needs_one_and_times_out_soon_after_it_changes() {
    let (mut f, mut calls) = (Fixture::loading(), Calls::default());
    assert!(
        !calls.send_to_controller(&mut f.cx, Lane::Control, ApiVersionsRequest::default(), ())
            && calls.is_empty()
    );
    f.cx.set_controller(Some((CONTROLLER, address(CONTROLLER))));
    assert!(calls.send_to_controller(&mut f.cx, Lane::Control, ApiVersionsRequest::default(), ()));
    f.cx.expire_calls_to_previous_controllers(CONTROLLER);
    assert_eq!(f.cx.call_deadline().unwrap().0, f.cx.now().after(CONTROL_TIMEOUT));
    f.cx.expire_calls_to_previous_controllers(PEER);
    assert_eq!(f.cx.call_deadline().unwrap().0, at_ms(200));
}

#[test]
fn the_store_counts_as_idle_with_only_background_operations_in_flight() {
    let (mut f, mut operations) = (Fixture::loading(), Operations::default());
    f.cx.store(StoreOp::Space { dir: DirId(0) });
    assert!(f.cx.is_store_idle());
    operations.submit(&mut f.cx, StoreOp::Sync { log: LogId(0) }, "sync");
    assert!(!f.cx.is_store_idle());
    let (ticket, _) = f.op(|op| matches!(op, StoreOp::Sync { .. })).unwrap();
    f.cx.complete_ticket(ticket);
    assert_eq!((f.cx.is_store_idle(), operations.take(ticket)), (true, Some("sync")));
}

#[test]
fn logins_and_decided_produce_requests_are_polled_before_the_other_effects() {
    let mut cx = Context::new(config(&[]), 7);
    cx.emit(Effect::Mute { conn: ConnId(1) });
    cx.emit(Effect::ProduceDecided { conn: ConnId(2) });
    cx.emit(Effect::Unmute { conn: ConnId(3) });
    cx.emit(Effect::ProduceDecided { conn: ConnId(4) });
    cx.emit(Effect::Security(SecurityEvent::Authenticated { conn: ConnId(5) }));
    let effects: Vec<Effect> = std::iter::from_fn(|| cx.poll_effect()).collect();
    assert!(
        matches!(
            effects[..],
            [
                Effect::Security(_),
                Effect::ProduceDecided { conn: ConnId(2) },
                Effect::ProduceDecided { conn: ConnId(4) },
                Effect::Mute { .. },
                Effect::Unmute { .. },
            ]
        ),
        "{effects:?}"
    );
}
