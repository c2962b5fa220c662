//! Sets `VERSION_WITH_COMMIT` to the package's version and commit, for `--version`. All three
//! binaries share this file.

use std::env;
use std::process::Command;

fn main() {
    println!("cargo::rerun-if-env-changed=KLAMM_COMMIT");
    // Development builds would otherwise be repeated after every commit.
    let is_release = env::var("PROFILE").is_ok_and(|profile| profile == "release")
        && env::var_os("CARGO_CFG_MADSIM").is_none();
    let given = env::var("KLAMM_COMMIT").ok().filter(|commit| !commit.is_empty());
    let commit = given.or_else(from_package).or_else(|| is_release.then(from_git)?);
    let commit = commit.as_deref().unwrap_or(if is_release {
        "unknown commit"
    } else {
        "development build"
    });
    println!("cargo::rustc-env=VERSION_WITH_COMMIT={} ({commit})", env!("CARGO_PKG_VERSION"));
}

/// `cargo package` records the commit in this file.
fn from_package() -> Option<String> {
    let info: serde_json::Value =
        serde_json::from_slice(&std::fs::read(".cargo_vcs_info.json").ok()?).ok()?;
    Some(info["git"]["sha1"].as_str()?.get(..12)?.to_owned())
}

fn from_git() -> Option<String> {
    // Sources that were unpacked within another repository are not tracked by it.
    git(&["ls-files", "--error-unmatch", "Cargo.toml"])?;
    // Every commit and checkout appends to the reflog.
    let reflog = git(&["rev-parse", "--git-path", "logs/HEAD"])
        .filter(|path| std::path::Path::new(path).exists());
    reflog.iter().for_each(|path| println!("cargo::rerun-if-changed={path}"));
    git(&["rev-parse", "--short=12", "HEAD"])
}

fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git")
        .args(arguments)
        .output()
        .ok()
        .filter(|output| output.status.success())?;
    Some(String::from_utf8(output.stdout).ok()?.trim().to_owned())
}
