//! The share group's dead-letter topic, and an operator who breaks it for a while.

use super::GROUP;
use crate::plan::Plan;
use crate::random::Random as _;
use crate::workload::script::{Outcome, Script};
use klamm_protocol::rng;
use klamm_protocol::wire::record::{Payload, Record};
use klamm_protocol::wire::records::dead_letter::DeadLetter;
use std::time::Duration;

pub(crate) const TOPIC: &str = "dlq.queue";
pub(crate) const ENABLE: &str = "errors.deadletterqueue.group.enable";
/// A config of the topic, a value with which it cannot be written, and the right one.
const MISTAKES: [(&str, &str, &str); 2] =
    [(ENABLE, "false", "true"), ("max.message.bytes", "100", "1048588")];

/// The configs that the group gets.
pub(super) fn group_configs(plan: &Plan) -> Vec<(&'static str, &'static str)> {
    let Some(knobs) = plan.dead_letters() else { return Vec::new() };
    let copies = if knobs.copies_records { "true" } else { "false" };
    vec![
        ("errors.deadletterqueue.topic.name", TOPIC),
        ("errors.deadletterqueue.copy.record.enable", copies),
    ]
}

/// Makes a mistake and corrects it, again and again. A request that fails may have no effect.
pub(super) async fn operate(script: Script, plan: Plan) {
    let mut rng = rng::stream(plan.seed, "dead-letter operator");
    let brokers: Vec<u32> = plan.brokers().collect();
    loop {
        let (key, wrong, right) = MISTAKES[rng.random_range(0..MISTAKES.len())];
        for value in [wrong, right] {
            script.sleep(Duration::from_millis(rng.random_range(500..8000))).await;
            if script.shared().borrow().draining {
                return;
            }
            let node = brokers[rng.random_range(0..brokers.len())];
            drop(script.configure_topic(node, TOPIC, key, value).await);
        }
    }
}

/// Corrects all mistakes.
pub(crate) async fn repair(script: &Script, node: u32) -> Outcome {
    for (key, _, right) in MISTAKES {
        script.configure_topic(node, TOPIC, key, right).await?;
    }
    Ok(())
}

/// The offset and the copy of each dead letter for partition 0 of `topic`.
pub(crate) fn of_topic(records: &[Record], topic: &str) -> Outcome<Vec<(i64, Option<Payload>)>> {
    let mut letters = Vec::new();
    for record in records {
        let letter = DeadLetter::decode(record.payload.clone()).filter(|it| it.group == GROUP);
        let letter = letter.ok_or_else(|| format!("a dead letter is malformed [{record:?}]"))?;
        if *letter.source.topic == *topic && letter.source.partition.0 == 0 {
            letters.push((letter.offset.0, letter.copy));
        }
    }
    Ok(letters)
}
