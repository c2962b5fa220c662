use super::{SCRUB_POSITION_FILE, Scrubber};
use crate::broker::fixture::{
    Fixture, ME, T0, batch, config, found_log, partition, recovered, topic,
};
use bytes::Bytes;
use klamm_log::log::segments::Segment;
use klamm_log::log::{FoundLog, Recovered};
use klamm_log::store::StoreFault;
use klamm_log::store::{StoreOp, Stored};
use klamm_protocol::id::PartitionId;
use klamm_protocol::id::{LeaderEpoch, LogId, Offset, PartitionIndex};

/// Logs 1 and 2 have 20 batches each, and the scrubber reads one a second.
struct Test {
    f: Fixture,
    scrubber: Scrubber,
    file: Bytes,
}

impl Test {
    fn start(file: Bytes) -> Self {
        let log = Recovered {
            end: Offset(20),
            segments: vec![Segment { bytes: 2000, ..Segment::empty(Offset(0)) }],
            ..Recovered::empty()
        };
        let logs = vec![
            found_log("t-0", Ok(log.clone())),
            FoundLog { log: LogId(2), ..found_log("t-1", Ok(log)) },
        ];
        let mut f =
            Fixture::new(config(&[("log.scrub.max.bytes.per.second", "1")]), recovered(logs, &[]))
                .running();
        f.apply([
            topic("t"),
            partition(T0, &[ME], &[ME], 0),
            partition(PartitionId { index: PartitionIndex(1), ..T0 }, &[ME], &[ME], 0),
        ]);
        Self {
            f,
            scrubber: Scrubber::resume(Some(&file[..]).filter(|file| !file.is_empty())),
            file,
        }
    }

    /// Lets a second pass, and returns the log and offset that were read.
    fn tick(&mut self, fault: Option<StoreFault>) -> (u64, i64) {
        let Self { f, scrubber, file } = self;
        f.advance_ms(1000);
        scrubber.begin_interval(&mut f.cx, &f.replicas);
        let Some((_, StoreOp::Load { log, from, .. })) =
            f.op(|op| matches!(op, StoreOp::Load { .. }))
        else {
            panic!("nothing is read")
        };
        scrubber.on_read(
            &mut f.cx,
            &f.image,
            &mut f.replicas,
            fault.map_or(Ok(Stored::Loaded(vec![batch(from.0, 0)])), Err),
        );
        while let Some((_, op)) =
            f.op(|op| matches!(op, StoreOp::Save { name, .. } | StoreOp::Remove { name, .. } if name == SCRUB_POSITION_FILE))
        {
            *file = if let StoreOp::Save { bytes, .. } = op { bytes } else { Bytes::new() };
            scrubber.on_saved(&mut f.cx, &Ok(Stored::Done));
        }
        (log.0, from.0)
    }

    fn run(&mut self, seconds: u32) {
        (0..seconds).for_each(|_| _ = self.tick(None));
    }
}

#[test]
fn a_log_that_grows_does_not_keep_the_scrubber_from_the_next() {
    let mut test = Test::start(Bytes::new());
    for offset in 0..20 {
        assert_eq!(test.tick(None), (1, offset));
        let (config, wall) = (test.f.cx.config().topic_defaults(), test.f.cx.wall());
        test.f.replicas.update_log(&mut test.f.cx, T0, |log, ops| {
            log.append_as_leader(&batch(0, 0), LeaderEpoch(0), &config, wall, ops);
            log.on_written(log.end());
            log.on_synced(log.end());
        });
    }
    assert_eq!(test.tick(None), (2, 0));
}

#[test]
fn a_restart_repeats_at_most_ten_seconds_of_a_pass() {
    for (seconds, resumed) in
        [(2, (1, 1)), (11, (1, 1)), (12, (1, 11)), (35, (2, 11)), (41, (1, 0))]
    {
        let mut test = Test::start(Bytes::new());
        test.run(seconds);
        assert_eq!(Test::start(test.file).tick(None), resumed, "after {seconds} s");
    }
}

#[test]
fn a_log_that_cannot_be_read_for_a_moment_keeps_its_turn_but_not_forever() {
    let mut test = Test::start(Bytes::new());
    test.run(5);
    let reads: Vec<_> = (0..12).map(|_| test.tick(Some(StoreFault::Gone))).collect();
    assert_eq!((reads[1], reads[11]), ((1, 5), (2, 0)));
}

#[test]
fn a_wrong_position_costs_at_most_the_rest_of_one_pass() {
    let (min, max) = (i64::MIN, i64::MAX);
    for (rest, first) in [
        ("?".to_owned(), (1, 0)),
        (format!("0 {max} {max} {min}"), (2, 0)),
        (format!("1 {min} {min} {max}"), (2, 0)),
    ] {
        let mut test = Test::start(format!("{} {rest}", T0.topic).into());
        assert!(test.scrubber.gauges(&test.f.cx, &test.f.replicas).remaining_bytes <= 2000);
        assert_eq!(test.tick(None), first, "{rest}");
    }
}

#[test]
fn the_gauges_follow_a_pass() {
    let mut test = Test::start(Bytes::new());
    let mut after = |seconds| {
        test.run(seconds);
        let gauges = test.scrubber.gauges(&test.f.cx, &test.f.replicas);
        (
            gauges.bytes / u64::from(batch(0, 0).header().bytes),
            gauges.remaining_bytes,
            gauges.pass_age.as_secs(),
            gauges.passes,
        )
    };
    assert_eq!(
        [after(5), after(20), after(15)],
        [(5, 3500, 4, 0), (25, 1500, 24, 0), (40, 0, 0, 1)]
    );
}

#[test]
fn passes_over_many_small_segments_are_further_apart() {
    let seconds_between_passes = |reads: i64| {
        let log = Recovered { end: Offset(reads), ..Recovered::empty() };
        let mut f =
            Fixture::new(config(&[]), recovered(vec![found_log("t-0", Ok(log))], &[])).running();
        f.apply([topic("t"), partition(T0, &[ME], &[ME], 0)]);
        let mut scrubber = Scrubber::default();
        (0..).find(|_| {
            f.advance_ms(1000);
            scrubber.begin_interval(&mut f.cx, &f.replicas);
            while let Some((_, StoreOp::Load { from, .. })) =
                f.op(|op| matches!(op, StoreOp::Load { .. }))
            {
                let outcome = Ok(Stored::Loaded(vec![batch(from.0, 0)]));
                scrubber.on_read(&mut f.cx, &f.image, &mut f.replicas, outcome);
            }
            scrubber.passes == 2
        })
    };
    assert_eq!([64, 640, 6400].map(seconds_between_passes), [10, 10, 100].map(Some));
}
