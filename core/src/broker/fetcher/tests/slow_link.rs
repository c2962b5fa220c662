use super::*;

/// Sends a fetch whose response arrives for this many seconds. Returns its maximum size.
fn receive(follower: &mut Follower, seconds: u32) -> i32 {
    let request = follower.sent().expect("a fetch is sent");
    let Follower { f, fetchers, fetch_in_flight, .. } = follower;
    for _ in 0..seconds {
        f.advance_ms(1000);
        fetchers.on_receiving(&mut f.cx, &f.image, fetch_in_flight.unwrap());
    }
    request.max_bytes
}

#[test]
fn a_leader_whose_responses_stay_overdue_is_reported_until_one_is_timely() {
    passes!("a fetch response is still arriving after its timeout");
    let mut follower = Follower::of(&[T0]);
    for (seconds, unreachable) in
        [(5, vec![]), (5, vec![]), (7, vec![]), (7, vec![PEER]), (1, vec![]), (11, vec![PEER])]
    {
        receive(&mut follower, seconds);
        follower.respond_empty(1);
        assert_eq!(follower.fetchers.unreachable(), unreachable, "after {seconds} s");
    }
}

#[test]
fn each_lost_overdue_response_halves_the_next_until_one_is_timely() {
    let mut follower = Follower::of(&[T0]);
    let fetches = [(1, false), (60, false), (60, false), (30, true), (1, true), (1, true)];
    let sizes = fetches.map(|(seconds, arrives)| {
        let max_bytes = receive(&mut follower, seconds);
        if arrives {
            follower.respond_empty(1);
        } else {
            follower.complete_fetch(Err(Unreachable::Lost), Vec::new());
            follower.end_backoff();
        }
        max_bytes
    });
    assert_eq!(sizes.map(|size| sizes[0] / size), [1, 1, 2, 4, 4, 1]);
}
