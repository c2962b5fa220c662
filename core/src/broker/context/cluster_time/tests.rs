use super::*;

const HOUR: i64 = 3_600_000;
const DAY: i64 = 24 * HOUR;
const START: i64 = 20_000 * DAY;
const ERRORS: [i64; 4] = [8 * DAY, -8 * DAY, 3_650 * DAY, -3_650 * DAY];

/// A node whose clock is `error` ahead of the true time.
struct Node {
    time: ClusterTime,
    truth: i64,
    uptime: i64,
    error: i64,
}

impl Node {
    /// Starts on a metadata log whose last batch is from `metadata`.
    fn start(truth: i64, error: i64, metadata: i64) -> Self {
        let mut node = Self { time: ClusterTime::default(), truth, uptime: 5_000, error };
        node.time.on_metadata(Timestamp(metadata), false);
        node.run(0);
        node
    }

    fn run(&mut self, ms: i64) {
        (self.truth, self.uptime) = (self.truth + ms, self.uptime + ms);
        self.time.advance(Now {
            at: Instant(self.uptime.cast_unsigned() * 1_000_000),
            wall: Timestamp(self.truth + self.error),
        });
    }

    fn run_alone(&mut self, hours: i64) {
        for ms in [0].into_iter().chain((0..hours).map(|_| HOUR)) {
            self.run(ms);
            self.time.review(1, DAY);
        }
    }

    /// Hears from other nodes, whose clocks have these errors.
    fn hear(&mut self, nodes: usize, errors: &[i64]) {
        self.run(500);
        for (id, error) in (2..).zip(errors) {
            self.time.on_reading(BrokerId(id), Timestamp(self.truth + error));
            self.time.compare_clocks(nodes);
        }
        self.time.review(nodes, DAY);
    }

    /// The errors of the times for expiry and for stamps.
    fn range(&self) -> (i64, i64) {
        (self.time.earliest().0 - self.truth, self.time.latest().0 - self.truth)
    }
}

#[test]
fn reports_that_waited_during_a_pause_are_ignored() {
    let mut node = Node::start(START, 0, START);
    node.hear(3, &[0, 0]);
    node.run(HOUR);
    node.time.adopt(Timestamp(START));
    node.hear(3, &[-HOUR, -HOUR]);
    assert_eq!(node.range(), (0, 0));
}

#[test]
fn the_others_overrule_a_controller_that_restarts_with_a_wrong_clock() {
    for error in ERRORS {
        let mut node = Node::start(START, error, START - HOUR);
        assert!(node.range().0 <= 0);
        node.hear(3, &[0, 0]);
        assert_eq!((node.range(), node.time.own_skew_ms()), ((0, 0), Some(error)));
    }
}

#[test]
fn of_two_clocks_the_one_that_jumps_is_wrong_however_long_that_lasts() {
    for (own, other) in ERRORS.into_iter().flat_map(|error| [(error, 0), (0, error)]) {
        let mut node = Node::start(START, 0, START);
        node.hear(2, &[0]);
        node.error = own;
        for _ in 0..3 {
            node.hear(2, &[other]);
            assert_eq!(node.range(), (0, 0));
            node.run(DAY);
        }
    }
}

#[test]
fn two_clocks_that_never_agreed_enclose_the_true_time() {
    for (own, other) in ERRORS.into_iter().flat_map(|error| [(error, 0), (0, error)]) {
        let mut node = Node::start(START, own, START - 30 * DAY);
        node.hear(2, &[other]);
        assert!(
            node.range().0 <= 0 && node.range().1 >= 0,
            "{own} and {other}: {:?}",
            node.range()
        );
        assert_eq!(node.time.skews().collect::<Vec<_>>(), [(BrokerId(2), other - own)]);
    }
}

#[test]
fn only_a_majority_moves_the_time() {
    let mut node = Node::start(START, 8 * DAY, START);
    node.hear(6, &[8 * DAY]);
    assert!(node.range().0 <= 0, "a broker and a controller share a machine");
    node.hear(6, &[8 * DAY, 0, 0, 0, 0]);
    assert_eq!(node.range(), (0, 0));
    node.truth += 30 * DAY;
    node.hear(6, &[8 * DAY, 0, 0, 0, 0]);
    assert_eq!(node.range(), (0, 0), "all machines were suspended");
}

#[test]
fn beside_nodes_that_report_no_clock_new_metadata_confirms_the_time() {
    for error in ERRORS {
        let mut node = Node::start(START, error, START - HOUR);
        node.time.on_metadata(Timestamp(node.truth), true);
        for _ in 0..3 {
            node.hear(3, &[]);
            assert_eq!(node.range(), (error.min(0), error.max(0)));
            node.run(DAY);
        }
        node.error = 0;
        node.run(0);
        node.time.on_metadata(Timestamp(node.truth), true);
        node.time.on_metadata(Timestamp(node.truth + error), true);
        assert_eq!(node.range(), (0, 0), "now the controller's clock is wrong");
    }
}

#[test]
fn a_lone_node_waits_out_a_jump_that_is_corrected() {
    for error in ERRORS {
        let mut node = Node::start(START, 0, START);
        node.run_alone(20);
        node.error = error;
        node.run_alone(23);
        assert_eq!(node.range(), (error.min(0), error.max(0)));
        let mut node = Node::start(node.truth, error, node.time.trusted().0);
        node.run_alone(0);
        assert_eq!(node.range(), (error.min(0), error.max(0)), "a restart does not make it right");
        node.error = 0;
        node.run_alone(0);
        assert_eq!((node.range(), node.time.jump()), ((0, 0), None));
    }
}

#[test]
fn a_laptop_catches_up_after_a_day_of_use_across_sleeps_and_restarts() {
    let mut node = Node::start(START + 30 * DAY, 0, START);
    node.run_alone(8);
    assert_eq!(node.range(), (-30 * DAY, 0));
    assert_eq!(
        [8 * HOUR, 9 * HOUR].map(|keep| node.time.for_retention(Some(keep)).0 - node.truth),
        [0, -30 * DAY]
    );
    node.truth += 16 * HOUR;
    node.run_alone(8);
    let jump = node.time.jump();
    let mut node = Node::start(node.truth + 16 * HOUR, 0, node.time.trusted().0);
    node.time.resume(jump);
    node.run_alone(8);
    assert_eq!(node.range(), (-32 * HOUR, 0), "only the two nights are left");
    node.run_alone(24);
    assert_eq!(node.range(), (0, 0));
}

#[test]
fn a_lone_node_returns_from_a_future_that_it_had_accepted() {
    let mut node = Node::start(START, 0, START + 3_650 * DAY);
    node.run_alone(0);
    assert_eq!(node.range().0, 0);
    node.run_alone(24);
    assert_eq!(node.range(), (0, 0));
}

#[test]
fn without_probation_the_time_follows_a_jump_of_all_clocks_that_are_reported() {
    for (other, expected) in [(DAY, DAY), (0, 0)] {
        let mut node = Node::start(START, 0, START);
        node.hear(4, &[0]);
        node.error = DAY;
        node.hear(4, &[other]);
        assert_eq!(node.range(), (0, 0), "two of four nodes are no majority");
        node.time.review(4, 0);
        assert_eq!(node.range(), (expected, expected));
    }
}

#[test]
fn tokens_are_judged_by_the_own_clock_unless_others_overrule_it() {
    for error in ERRORS {
        let mut node = Node::start(START, error, START);
        node.run_alone(1);
        assert_eq!(node.time.for_tokens().0 - node.truth, error);
        node.hear(3, &[0, 0]);
        assert_eq!(node.time.for_tokens().0, node.truth);
    }
}
