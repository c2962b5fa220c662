use crate::plan::Plan;
use klamm_protocol::probe::{self, Mutation};

#[test]
fn a_missing_sync_is_found_without_any_fault() {
    for (mutant, violation) in [
        (Mutation::JournalNotSynced, "could lose the synced batch"),
        (Mutation::RenameNoSync, "could leave the name without its content"),
        (Mutation::RenameNoDirsync, "would lose the active segment"),
    ] {
        let run = move || {
            probe::activate(Some(mutant));
            Plan { faults: Vec::new(), offline_commands: 0, ..Plan::general(1) }.run().violations
        };
        let found = std::thread::spawn(run).join().unwrap();
        assert!(
            found.iter().any(|it| it.starts_with("store: ") && it.contains(violation)),
            "{mutant:?}: {found:?}"
        );
    }
}
