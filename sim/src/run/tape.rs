//! The tape of a run on the mesh: its plan and its random decisions. The file can be read and
//! edited, and replayed after the code has changed. Decisions that it lacks are drawn from the
//! seed, and counted.

use crate::plan::Plan;
use crate::world::decisions::{Decider, Decisions, KINDS, kind_of};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::BTreeMap;

/// A recorded run, or one to be replayed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Tape {
    /// A description of the bug that it reproduces.
    #[serde(default)]
    pub about: String,
    /// The mutant that was enabled, if any.
    #[serde(default)]
    pub mutant: Option<String>,
    /// The rule that it violated, without the details that differ between runs.
    #[serde(default, rename = "breaks")]
    pub violated_rule: Option<String>,
    /// Knobs, clients and faults.
    pub plan: Plan,
    /// The default for decisions that are not recorded, by the first word of the stream's name.
    #[serde(default, rename = "usual")]
    pub defaults: BTreeMap<String, u64>,
    /// The recorded decisions of each stream, in order.
    #[serde(default)]
    pub decisions: Decisions,
}

impl Tape {
    /// A tape that contains only the plan.
    #[must_use]
    pub fn of(plan: Plan, mutant: Option<String>) -> Self {
        Self {
            about: String::new(),
            mutant,
            violated_rule: None,
            plan,
            defaults: BTreeMap::new(),
            decisions: Decisions::new(),
        }
    }

    /// The source of random decisions for a replay. The decisions made can be read from it
    /// afterwards.
    #[must_use]
    pub fn decider(&self) -> Decider {
        Decider::of_tape(self.plan.seed, self.decisions.clone(), self.defaults.clone())
    }

    /// Records all decisions of a replay, except those that equal the default.
    #[must_use]
    pub fn with(self, decisions: Decisions) -> Self {
        let is_default = |name: &str, made: &[Option<u64>]| {
            self.defaults
                .get(kind_of(name))
                .is_some_and(|defaults| made.iter().all(|decided| *decided == Some(*defaults)))
        };
        let decisions =
            decisions.into_iter().filter(|(name, made)| !is_default(name, made)).collect();
        Self { decisions, ..self }
    }

    /// Sets all decisions of a kind to `value`, replacing the recorded ones.
    #[must_use]
    pub(crate) fn with_default(mut self, kind: &str, value: u64) -> Self {
        self.decisions.retain(|name, _| kind_of(name) != kind);
        self.defaults.insert(kind.to_owned(), value);
        self
    }

    /// The entries of `defaults` and `decisions` that name no kind of decision, and therefore have
    /// no effect.
    #[must_use]
    pub(crate) fn unknown_entries(&self) -> Vec<&str> {
        let defaults = self.defaults.keys().filter(|kind| !KINDS.contains(&kind.as_str()));
        defaults
            .chain(self.decisions.keys().filter(|name| !KINDS.contains(&kind_of(name))))
            .map(String::as_str)
            .collect()
    }

    /// The file's text: JSON with one line for each fault and one for each stream's decisions.
    #[must_use]
    pub fn encode(&self) -> String {
        let mut text = String::new();
        write_value(
            &mut text,
            &serde_json::to_value(self).expect("a tape has only string keys"),
            0,
        );
        text.push('\n');
        text
    }

    /// Parses a file's text.
    ///
    /// # Errors
    /// Describes what is wrong, and where.
    pub fn decode(text: &str) -> Result<Self, String> {
        Self::parse(text.trim_start_matches('\u{feff}'))
            .map_err(|error| format!("invalid tape: {error}"))
    }

    /// In the tapes of earlier releases, the seed implies some fields of the plan.
    fn parse(text: &str) -> serde_json::Result<Self> {
        let tape: Self = serde_json::from_str(text)?;
        let mut plan = serde_json::to_value(tape.plan.clone().with_implied_features())?;
        let given: Value = serde_json::from_str(text)?;
        for (name, value) in given["plan"].as_object().into_iter().flatten() {
            plan[name] = value.clone();
        }
        Ok(Self { plan: serde_json::from_value(plan)?, ..tape })
    }
}

fn write_value(text: &mut String, value: &Value, depth: usize) {
    let is_deep = |value: &Value| matches!(value, Value::Object(_) | Value::Array(_));
    let begin = |text: &mut String, at: usize| {
        text.push_str(&format!("{}\n{}", if at > 0 { "," } else { "" }, "  ".repeat(depth + 1)))
    };
    let end =
        |text: &mut String, last: char| text.push_str(&format!("\n{}{last}", "  ".repeat(depth)));
    match value {
        Value::Object(fields) if !fields.is_empty() && depth < 2 => {
            text.push('{');
            for (at, (name, value)) in fields.iter().enumerate() {
                begin(text, at);
                text.push_str(&format!("{}: ", Value::String(name.clone())));
                write_value(text, value, depth + 1);
            }
            end(text, '}');
        }
        Value::Array(items) if items.iter().any(is_deep) && depth < 4 => {
            text.push('[');
            for (at, item) in items.iter().enumerate() {
                begin(text, at);
                text.push_str(&item.to_string());
            }
            end(text, ']');
        }
        Value::Object(_)
        | Value::Array(_)
        | Value::String(_)
        | Value::Number(_)
        | Value::Bool(_)
        | Value::Null => text.push_str(&value.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::Recorder;
    use crate::run;

    #[test]
    fn a_tape_round_trips() {
        for seed in 0..200 {
            let mut tape = Tape::of(
                Plan::general(seed).on(seed as u32 % 5),
                Some("vote-forgotten".to_owned()),
            );
            tape.defaults.insert("delay".to_owned(), 1_000);
            tape.decisions.insert("door node-1".to_owned(), vec![Some(3), None]);
            let text = tape.encode();
            assert_eq!(Tape::decode(&text).as_ref(), Ok(&tape), "{text}");
            let faults = text.lines().filter(|line| line.trim_start().starts_with('[')).count();
            assert!(faults >= tape.plan.faults.len(), "one fault per line:\n{text}");
        }
    }

    #[test]
    fn missing_features_follow_from_the_seed_and_given_ones_do_not() {
        let plan = (0..).map(Plan::general).find(|it| it.kafka.and(it.security).is_some()).unwrap();
        let mut file = serde_json::to_value(Tape::of(plan.clone(), None)).unwrap();
        let fields = file["plan"].as_object_mut().unwrap();
        for name in ["kafka", "has_small_groups", "journal_bytes"] {
            fields.remove(name).unwrap();
        }
        fields["security"] = Value::Null;
        let expected = Plan { security: None, has_small_groups: true, ..plan };
        assert_eq!(Tape::decode(&file.to_string()).unwrap().plan, expected);
    }

    #[test]
    fn a_fault_with_an_unknown_field_is_refused() {
        let faults = vec![(1, crate::plan::Fault::Kill { after: 0, down: 3 })];
        let text = Tape::of(Plan { faults, ..Plan::general(1) }, None).encode();
        let error = Tape::decode(&text.replace("\"kill\":{", "\"kill\":{\"node\":1,")).unwrap_err();
        assert!(error.contains("unknown field `node`"), "{error}");
    }

    #[test]
    fn only_decisions_that_differ_from_the_default_are_stored() {
        let made = |values: [u64; 2]| values.map(Some).to_vec();
        let decisions = Decisions::from([
            ("door node-1".to_owned(), made([0, 0])),
            ("door node-2".to_owned(), made([0, 7])),
        ]);
        let tape = Tape::of(Plan::general(1), None).with_default("door", 0).with(decisions);
        assert_eq!(tape.decisions.keys().collect::<Vec<_>>(), ["door node-2"]);
        assert_eq!(tape.with_default("door", 0).decisions, Decisions::new());
    }

    #[test]
    fn misspelled_kinds_are_unknown() {
        let mut tape =
            Tape::of(Plan::general(1), None).with_default("door", 0).with_default("dealy", 1);
        tape.decisions.extend(["victim 5", "victm 5"].map(|name| (name.to_owned(), vec![Some(1)])));
        assert_eq!(tape.unknown_entries(), ["dealy", "victm 5"]);
    }

    #[test]
    fn a_group_whose_members_are_all_absent_is_not_awaited() {
        let groups = (0..)
            .map(|seed| Plan::general(seed).groups)
            .find(|groups| !groups.is_empty())
            .expect("some seed has a group");
        let absent = (500..560).chain([crate::workload::clients::IDLE_PHASES]).collect();
        let plan = Plan { load: 1_000_000_000, groups, absent, ..Plan::plain(0, 1) };
        assert_eq!(plan.with_one_sender(1).run().violations, Vec::<String>::new());
    }

    #[test]
    fn a_decode_error_names_the_field_and_line() {
        let text = Tape::of(Plan::general(1), None)
            .encode()
            .replace("\"segment_bytes\"", "\"segment_byte\"");
        let error = Tape::decode(&text).expect_err("the field is unknown");
        assert!(error.contains("segment_byte") && error.contains("line"), "{error}");
    }

    #[test]
    fn the_victim_of_a_fault_can_be_edited() {
        let plan = Plan {
            load: 1_000_000_000,
            faults: vec![(500_000_000, crate::plan::Fault::Pause(1_000_000))],
            ..Plan::plain(0, 3)
        };
        for victim in [1, 2] {
            let mut tape = Tape::of(plan.clone().with_one_sender(1), None);
            tape.decisions.insert("victim 500000000".to_owned(), vec![Some(victim)]);
            let outcome = run::run_plan(tape.plan.clone(), &tape.decider(), &Recorder::default());
            let targets: Vec<u64> = outcome
                .notes
                .iter()
                .filter(|note| note.3.contains("fault pause:"))
                .map(|note| note.1.into())
                .collect();
            assert_eq!(targets, [victim]);
        }
    }

    #[test]
    fn a_replay_makes_the_same_decisions() {
        let plan = Plan { load: 3_000_000_000, ..Plan::general(5) };
        let replay = |tape: &Tape| {
            let decider = tape.decider();
            (run::run_plan(tape.plan.clone(), &decider, &Recorder::default()).trace, decider)
        };
        let tape = Tape::of(plan.clone(), None);
        let (trace, drawn) = replay(&tape);
        assert_eq!(trace, plan.run().trace);
        let (again, written) = replay(&tape.with(drawn.decisions()));
        assert_eq!((again, written.missing()), (trace, 0));
        assert_eq!(written.decisions(), drawn.decisions());
    }
}
