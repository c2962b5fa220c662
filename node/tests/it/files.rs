//! Commands give other users no access to what they create, and leave the files of other programs
//! alone.

use crate::process::{KLAMM, Process, Site};
use rustix::process::Signal;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

fn walk(path: &Path) -> Vec<PathBuf> {
    let below =
        fs::read_dir(path).into_iter().flatten().flatten().flat_map(|entry| walk(&entry.path()));
    below.chain([path.to_owned()]).collect()
}

fn open_to_others(path: &Path) -> Vec<PathBuf> {
    walk(path)
        .into_iter()
        .filter(|path| fs::metadata(path).is_ok_and(|meta| meta.permissions().mode() & 0o007 != 0))
        .collect()
}

fn without_umask(line: &str) -> Command {
    let mut command = Command::new("sh");
    command.args(["-c", &format!("umask 0 && exec \"$0\" {line}"), KLAMM]);
    command
}

fn stop(mut node: Process) {
    node.address();
    node.signal(Signal::TERM);
    assert!(node.wait().success(), "{}", node.output());
}

#[test]
fn other_users_get_no_access_whatever_the_umask() {
    let site = Site::new("private", "");
    let bucket = site.path("bucket");
    fs::create_dir(&bucket).unwrap();
    let properties = format!(
        "log.dirs=new/data\nlisteners=PLAINTEXT://127.0.0.1:0\nremote.log.storage.url=file://{}",
        bucket.display()
    );
    site.write("server.properties", properties);
    site.run(&mut without_umask(
        "format --add-scram 'SCRAM-SHA-512=[name=admin,password=secret]' server.properties",
    ))
    .unwrap();
    let mut node = site.spawn(&mut without_umask("serve server.properties"));
    node.line_after("this broker is unfenced");
    stop(node);
    assert!(walk(&bucket).len() > 1);
    assert_eq!(open_to_others(&site.path("new")), [""; 0].map(PathBuf::from));
    assert!(open_to_others(&bucket).iter().all(|path| *path == bucket));

    site.write("new/data/notes.txt", "");
    for path in walk(&site.path("new/data")) {
        fs::set_permissions(
            &path,
            Permissions::from_mode(if path.is_dir() { 0o755 } else { 0o644 }),
        )
        .unwrap();
    }
    stop(site.serve());
    assert_eq!(open_to_others(&site.path("new")), [site.path("new/data/notes.txt")]);
}

#[test]
fn no_command_formats_a_folder_that_has_other_files() {
    let site = Site::new("occupied", "log.dirs=data\nlisteners=PLAINTEXT://127.0.0.1:0");
    site.write("data/photos-2024/draft.tmp", "a draft");
    let before = walk(&site.path("data"));
    for line in [
        "serve --data data -o listeners=PLAINTEXT://127.0.0.1:0",
        "format server.properties",
        "format --ignore-formatted server.properties",
        "container --properties server.properties",
        "dev --dir data --tiered --secure",
    ] {
        let output = site.run(Command::new(KLAMM).args(line.split(' '))).expect_err(line);
        assert!(output.contains("is not empty (it contains \"photos-2024\")"), "{line}: {output}");
        assert_eq!(walk(&site.path("data")), before, "{line}");
    }
}
