//! `klamm format`, and the check of the directories' identities at a start.

use super::machine::{Machine, files, named};
use crate::plan::{Plan, nodes};
use crate::random::Random as _;
use crate::world::disk::Disk;
use bytes::Bytes;
use klamm_log::log::snapshot::CHECKPOINT;
use klamm_metadata::controller::security::BOOTSTRAP_FILE;
use klamm_protocol::id::{BrokerId, DirId, Uuid};
use klamm_server::bootstrap::identity::{self, Found};
use klamm_store::{Identity, MetaProperties};

fn arguments(owner: Identity) -> identity::Plan {
    identity::Plan {
        owner,
        metadata_dir: DirId(0),
        metadata_id: None,
        checkpoint: None,
        bootstrap: None,
        ignore_formatted: true,
    }
}

/// Formats new disks with these directory ids. Only a node's very first disk lists the voters, so
/// after a reformat it has to join the quorum like a new node.
pub(in crate::run) fn format(plan: &Plan, node: u32, disks: &[Disk], ids: &[Uuid]) {
    let checkpoint =
        nodes::first_checkpoint(plan, node).filter(|_| ids[0] == nodes::directory(node));
    let arguments = identity::Plan { checkpoint, ..arguments(nodes::owner(node)) };
    let mut machine = Machine::copy_of(plan, node, disks, nodes::seed_of(plan, node));
    if !machine.is_reliable {
        interrupt_wrong_format(&mut machine);
    }
    let command =
        async |disks: &[_]| identity::format_with_ids(&arguments, disks, |at| ids[at]).await;
    let done = machine.run(command, |_| Ok(())).expect("nothing is inspected");
    done.unwrap_or_else(|why| panic!("format: node {node}: {why:#}"));

    let voters = files(&machine.disks).into_iter().find(|(path, _)| path.ends_with(CHECKPOINT));
    let voters = voters.and_then(|(_, content)| content);
    assert_eq!(voters, arguments.checkpoint, "format: a formatted node has its initial voters");
    let has_users = machine.disks[0].content(BOOTSTRAP_FILE).is_some();
    assert!(!has_users, "format: the users of an interrupted format are left");
    let found = machine.complete(identity::read(&named(&machine.disks), DirId(0)));
    let is_own = matches!(&found, Ok(Found::Formatted(owner)) if *owner == machine.owner);
    assert!(is_own, "format: node {node} is found as {found:?}");
    machine.install(disks);
}

/// The operator begins with other voters and users, and kills the command before it has formatted a
/// directory.
fn interrupt_wrong_format(machine: &mut Machine) {
    let wrong = || Some(Bytes::from_static(b"wrong"));
    let owner = machine.owner.clone();
    let arguments = identity::Plan { checkpoint: wrong(), bootstrap: wrong(), ..arguments(owner) };
    let command = async |disks: &[_]| {
        identity::format_with_ids(&arguments, disks, |_| Uuid([0xee; 16])).await
    };
    let mut left = machine.copy_disks();
    let keep_unformatted = |machine: &mut Machine| {
        if machine.disks.iter().all(|disk| disk.content(MetaProperties::FILE).is_none()) {
            left = machine.copy_disks();
        }
        Ok(())
    };
    drop(machine.run(command, keep_unformatted));
    machine.disks = left;
}

/// The operator formats a node that has data, and lists a wrong or failed directory beside its first
/// one.
pub(super) fn make_mistakes(machine: &mut Machine) -> Result<(), String> {
    let stranger = Identity { node: BrokerId(9_999), ..machine.owner.clone() };
    let [unmounted, foreign] = [machine.empty_disk(), machine.empty_disk()];
    let format = async |arguments: &identity::Plan, disks: &[Disk]| {
        identity::format_with_ids(arguments, &named(disks), |_| Uuid([0xee; 16])).await
    };
    machine
        .complete(format(&arguments(stranger.clone()), std::slice::from_ref(&foreign)))
        .map_err(|why| format!("{why:#}"))?;
    let first = machine.disks[0].clone();
    let copy = machine.copy_disk(&first);
    for (what, second) in [("an empty", unmounted), ("another node's", foreign), ("a copied", copy)]
    {
        if machine.complete(identity::read(&named(&[first.clone(), second]), DirId(0))).is_ok() {
            return Err(format!("a node can start with {what} directory in `log.dirs`"));
        }
    }

    let broken = machine.copy_disk(&first);
    broken.faults(|faults| faults.broken = true);
    let [alone, beside] = [vec![first.clone()], vec![first.clone(), broken]]
        .map(|disks| machine.complete(identity::read(&named(&disks), DirId(0))).is_ok());
    if alone && !beside {
        return Err("a failed second disk keeps the node from starting".to_owned());
    }

    let mut arguments = arguments(machine.owner.clone());
    match machine.rng.random_range(0..3) {
        0 => arguments.ignore_formatted = false,
        1 => arguments.owner = stranger,
        _ if first.has_file(|path| path.ends_with(".log")) => {
            first.remove_externally(MetaProperties::FILE);
        }
        _ => return Ok(()),
    }
    let before = files(&machine.disks);
    if machine.complete(format(&arguments, &machine.disks)).is_ok() {
        return Err("a directory that is in use was accepted".to_owned());
    }
    if files(&machine.disks) == before { Ok(()) } else { Err("a refusal changed files".to_owned()) }
}
