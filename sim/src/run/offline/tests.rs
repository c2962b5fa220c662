//! The commands on the directories that earlier releases and Apache Kafka wrote.

use super::machine::{Machine, file_systems};
use super::{repair, takeover};
use crate::plan::Plan;
use crate::world::disk::Disk;
use klamm_protocol::id::{DirId, Offset};
use klamm_store::takeover::{CLEANER_FILE, take_over};
use klamm_sys::fs::{AnyFs, File as _, Fs as _, Open};
use std::path::Path;
use std::process::Command;

fn load(machine: &Machine, disk: &Disk, root: &Path, folder: &str) {
    let mut entries: Vec<_> = root.join(folder).read_dir().unwrap().map(Result::unwrap).collect();
    entries.sort_by_key(std::fs::DirEntry::file_name);
    for entry in entries {
        let path = Path::new(folder).join(entry.file_name()).display().to_string();
        if entry.path().is_dir() {
            machine.complete(disk.create_dir(&path)).unwrap();
            load(machine, disk, root, &path);
        } else {
            let file = machine.complete(disk.open(&path, Open::New)).unwrap();
            let content = [std::fs::read(entry.path()).unwrap().into()];
            machine.complete(file.write_at(0, &content)).unwrap();
            machine.complete(file.sync()).unwrap();
        }
    }
    machine.complete(disk.sync_dir(folder)).unwrap();
}

/// A machine with the first node of a fixture.
fn machine_of(archive: &Path, seed: u64) -> Machine {
    let temp = tempfile::tempdir().unwrap();
    let tar = Command::new("tar").arg("-xzf").arg(archive).arg("-C").arg(temp.path()).status();
    assert!(tar.unwrap().success());
    let mut roots = ["data", "node-1"].map(|name| temp.path().join(name)).into_iter();
    let plan = Plan { offline_commands: 100, ..Plan::plain(seed, 1) };
    let mut machine = Machine::copy_of(&plan, 1, &[], seed);
    let disk = machine.empty_disk();
    load(&machine, &disk, &roots.find(|root| root.exists()).unwrap(), "");
    let properties = machine.complete(klamm_store::properties(&AnyFs::new(disk.clone())));
    (machine.owner, machine.disks) = (properties.unwrap().unwrap().owner, vec![disk]);
    machine
}

fn first_start(machine: &mut Machine) {
    let open = machine.opener();
    let start = async |disks: &[_]| {
        let dirs = file_systems(disks);
        if dirs[0].open(CLEANER_FILE, Open::Existing).await.is_ok() {
            take_over(&dirs, DirId(0), &|_| true).await.unwrap();
        }
        open(disks).await;
    };
    machine.run(start, |_| Ok(())).unwrap();
}

#[test]
fn stored_data_survives_power_losses_in_its_first_start_and_in_each_command() {
    let fixtures = Path::new(env!("CARGO_MANIFEST_DIR")).join("../node/tests/fixtures");
    let folders = fixtures.read_dir().unwrap().map(|entry| entry.unwrap().path());
    let archives =
        folders.flat_map(|it| ["cluster.tar.gz", "data.tar.gz"].map(|name| it.join(name)));
    let archives: Vec<_> = archives.filter(|archive| archive.exists()).collect();
    assert!(archives.len() >= 14, "{archives:?}");
    let mut repairs = 0;
    for archive in &archives {
        let mut undisturbed = machine_of(archive, 0);
        undisturbed.is_reliable = true;
        first_start(&mut undisturbed);
        let expected = undisturbed.intact_logs().expect("all logs open");
        for seed in 0..2 {
            let what = format!("{}, seed {seed}", archive.display());
            let mut machine = machine_of(archive, seed);
            first_start(&mut machine);
            assert_eq!(takeover::compare(&mut machine, &expected), Ok(()), "{what}");
            let repaired = repair::repair(&mut machine, seed == 1, |_| Offset(i64::MAX));
            repairs += repaired.expect(&what).iter().len();
            assert_eq!(takeover::round_trip(&mut machine), Ok(true), "{what}");
        }
    }
    assert!(repairs >= archives.len(), "{repairs}");
}
