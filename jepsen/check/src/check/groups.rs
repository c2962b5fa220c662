//! Checks that a partition has one owner in each generation of a group. Applies to histories with
//! [`Op::holds`](crate::history::Op::holds).

use std::collections::BTreeMap;

use super::Kind;
use super::index::Index;
use super::report::{Case, Findings};
use crate::history::{Action, Key, Op, Process, Stage};

/// A partition in one generation of a group.
type Place<'h> = (&'h str, i32, Key);

/// The first owner, and the index of the entry that reported it.
struct Owner<'h> {
    member: &'h str,
    process: Process,
    op: u64,
}

pub(super) fn check(index: &Index<'_>, findings: &mut Findings) {
    let mut owners: BTreeMap<Place<'_>, Owner<'_>> = BTreeMap::new();
    for op in index.ops {
        for holding in &op.holds {
            for key in &holding.keys {
                let claim = Owner { member: &holding.member, process: op.process, op: op.index };
                let owner =
                    owners.entry((&holding.group, holding.generation, *key)).or_insert(claim);
                if owner.member == holding.member {
                    continue;
                }
                findings.add(Kind::GroupOverlap, || Case {
                    key: Some(*key),
                    ops: vec![owner.op, op.index],
                    what: format!(
                        "both {} and {} owned it in generation {} of group {}",
                        owner.member, holding.member, holding.generation, holding.group
                    ),
                    ..Case::default()
                });
            }
        }
        if leaves(op) {
            owners.retain(|_, owner| owner.process != op.process);
        }
    }
}

/// Whether the process leaves its group. An empty group may be deleted and start again at its first
/// generation, so earlier ownership no longer counts.
fn leaves(op: &Op) -> bool {
    op.stage == Stage::Info || (op.stage == Stage::Ok && matches!(op.action, Action::Assign { .. }))
}
