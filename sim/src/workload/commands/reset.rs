//! `klamm group reset` for a group without members.

use super::session::{Offsets, Session};
use crate::plan::Plan;
use crate::random::Random as _;
use crate::workload::script::{Outcome, require};
use crate::workload::topic_partition_of;
use klamm_checker::history::Key;
use klamm_client::admin::offsets::{Base, Position};
use klamm_client::admin::reset::{self, Reset, Source};
use klamm_protocol::id::Offset;
use klamm_protocol::rng::Rng;
use klamm_protocol::time::Timestamp;
use klamm_protocol::topic::TopicPartition;
use klamm_protocol::{ApiKey, Request};

const GROUP: &str = "reset";

pub(super) async fn run(session: &mut Session, plan: &Plan, rng: &mut Rng) -> Outcome {
    let parts = (0..plan.keys).filter(|_| rng.random_ratio(3, 4)).map(Key).map(topic_partition_of);
    let parts = Vec::from_iter(parts.map(|(topic, index)| TopicPartition::new(topic, index)));
    let number = rng.random_range(0..10_000) >> rng.random_range(0..14);
    let shift = if rng.random() { number } else { -number };
    let time = Timestamp(session.script.wall().0 - number);
    let positions = [
        Position::Offset(Offset(number)),
        Position::Relative(Base::Earliest, shift),
        Position::Relative(Base::Latest, shift),
        Position::Relative(Base::Current, shift),
        Position::Forward(number),
        Position::Backward(number),
        Position::Time(time),
        Position::Millis(time),
    ];
    // Without a position, the offsets are copied.
    let position = positions.get(rng.random_range(0..=positions.len())).copied();
    let source = match position {
        Some(position) => Source::Position(position, parts.clone()),
        None => Source::Copy(parts.iter().map(|part| (part.clone(), Offset(number))).collect()),
    };
    let command = async {
        let at = session.coordinator(GROUP).await?;
        let old = reset::committed(session, &at, GROUP).await?;
        let planned = reset::plan(session, Some(&old), source).await?;
        reset::commit(session, &at, GROUP, &planned.offsets).await.map(|()| planned)
    };
    let Ok(planned) = command.await else { return Ok(()) };
    check(session, &parts, position.unwrap_or(positions[0]), &planned)
        .map_err(|why| format!("reset: {why} [{position:?}]"))
}

fn check(session: &Session, parts: &[TopicPartition], to: Position, planned: &Reset) -> Outcome {
    session.require_no_error(&[ApiKey::OffsetFetch, ApiKey::ListOffsets, ApiKey::OffsetCommit])?;
    let (starts, ends) = (session.listed(-2), session.listed(-1));
    let old = session.fetched(GROUP).unwrap_or_default();
    let (mut expected, mut skipped) = (Offsets::new(), 0);
    for part in parts {
        let of =
            |all: &Offsets| all.get(part).map(|it| it.0).ok_or("it rests on an unknown offset");
        let (start, end) = (of(&starts)?, of(&ends)?);
        let wanted = match to {
            Position::Offset(offset) => offset.0,
            Position::Relative(Base::Earliest, by) => start + by,
            Position::Relative(Base::Latest, by) => end + by,
            Position::Relative(Base::Current, by) | Position::Forward(by) => of(&old)? + by,
            Position::Backward(by) => end - by,
            Position::Time(time) | Position::Millis(time) => {
                Some(of(&session.listed(time.0))?).filter(|found| *found >= 0).unwrap_or(end)
            }
        };
        let offset = wanted.min(end).max(start);
        skipped += (offset - of(&old).unwrap_or(start).max(start)).max(0);
        expected.insert(part.clone(), Offset(offset));
    }
    let Some((_, Request::OffsetCommit(commit), _)) = session.exchanges.last() else {
        return Err("it has committed nothing".to_owned());
    };
    let committed = commit.topics.iter().flat_map(|topic| {
        let part = |index| TopicPartition::new(&*topic.name, index);
        topic.partitions.iter().map(move |it| (part(it.partition_index.0), it.committed_offset))
    });
    require("the committed offsets", committed.collect(), expected)?;
    require("the number of skipped records", planned.skipped, skipped)
}
