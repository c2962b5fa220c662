//! Reports which probes a sweep hits, and which ones a test covers with `passes!`. A cold probe is
//! a rare branch that nothing tests. Also reports the values of configs and request options that
//! no seed uses during faults, and the pairs of features and faults that never met.

use super::RunArgs;
use super::sweep::run_to_end;
use anyhow::{Context as _, Result, anyhow};
use klamm_protocol::collections::{SharedSort as _, SortedMap};
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

/// The folders that contain probes.
const PRODUCT: &[&str] = &["core", "node"];
/// The folders with tests that may cover a probe.
const TESTS: &[&str] = &["core", "node", "sim/tests"];

/// The names that a macro is called with, each with the first file that does so.
type MacroCalls = SortedMap<String, PathBuf>;

pub(super) fn coverage(seeds: Range<u64>, args: RunArgs, jobs: Option<usize>) -> ExitCode {
    let (known, covered) = match all_and_covered_probes() {
        Ok(found) => found,
        Err(why) => {
            eprintln!("{why:#}");
            return ExitCode::from(2);
        }
    };
    let summary = run_to_end(seeds, args, jobs);
    let (mut scripted, mut cold) = (0, 0);
    for name in known.keys() {
        let hits = summary.probes.get(name.as_str()).copied().unwrap_or(0);
        let remark = match (hits, covered.get(name)) {
            (0, Some(path)) => {
                scripted += 1;
                format!("  covered by a test in {}", path.display())
            }
            (0, None) => {
                cold += 1;
                "  NOT HIT".to_owned()
            }
            (1.., _) => String::new(),
        };
        println!("probe {hits:7} {name}{remark}");
    }
    summary.pairs.report().iter().for_each(|line| println!("{line}"));
    let unused = summary.values.unused();
    unused.iter().for_each(|value| println!("value NOT USED: {value}"));
    for (seed, violations) in &summary.failed {
        println!("seed {seed} failed: {}", violations[0]);
    }
    println!(
        "{} seeds, {} failed, {} probes, {scripted} covered only by a test, {cold} not hit, {} \
         values not used",
        summary.seeds.len(),
        summary.failed.len(),
        known.len(),
        unused.len()
    );
    ExitCode::from(u8::from(cold > 0 || !unused.is_empty() || !summary.failed.is_empty()))
}

/// All probes, and those that a test covers.
fn all_and_covered_probes() -> Result<(MacroCalls, MacroCalls)> {
    let (known, covered) = (named("probe", PRODUCT)?, named("passes", TESTS)?);
    let unknown = covered.iter().filter(|(name, _)| !known.contains_key(*name));
    let unknown: Vec<String> = unknown
        .map(|(name, path)| {
            format!("{} claims to cover the probe `{name}`, which does not exist", path.display())
        })
        .collect();
    if unknown.is_empty() { Ok((known, covered)) } else { Err(anyhow!(unknown.join("\n"))) }
}

fn named(of_macro: &str, folders: &[&str]) -> Result<MacroCalls> {
    let root =
        Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the package is in a workspace");
    let mut names = MacroCalls::new();
    for folder in folders {
        collect(root, Path::new(folder), of_macro, &mut names)
            .with_context(|| format!("cannot read the sources in {folder}"))?;
    }
    Ok(names)
}

/// Scans the sources below `folder` in name order, because a file system lists them in any order.
fn collect(root: &Path, folder: &Path, of_macro: &str, names: &mut MacroCalls) -> io::Result<()> {
    let mut paths = std::fs::read_dir(root.join(folder))?
        .map(|entry| Ok(folder.join(entry?.file_name())))
        .collect::<io::Result<Vec<_>>>()?;
    paths.shared_sort();
    for path in paths {
        if root.join(&path).is_dir() {
            collect(root, &path, of_macro, names)?;
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            for name in names_in(&std::fs::read_to_string(root.join(&path))?, of_macro) {
                names.entry(name).or_insert_with(|| path.clone());
            }
        }
    }
    Ok(())
}

/// The names that a macro is called with in one source file. rustfmt puts a long name on a line of
/// its own.
fn names_in(source: &str, of_macro: &str) -> Vec<String> {
    let code: String = source
        .lines()
        .map(|line| line.trim_start().trim_end_matches('\\'))
        .filter(|line| !line.starts_with("//"))
        .collect();
    let call = format!("{of_macro}!(\"");
    code.split(&call)
        .skip(1)
        .filter_map(|rest| rest.split_once('"'))
        .map(|(name, _)| name.to_owned())
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_found_in_wrapped_calls_but_not_in_comments() {
        let source = "passes!(\"one\");\n    // passes!(\"no more\");\n    passes!(\n        \
                      \"two, (long)\"\n    );\n    probe!(\"three\");\n";
        assert_eq!(names_in(source, "passes"), ["one", "two, (long)"]);
        assert_eq!(names_in(source, "probe"), ["three"]);
    }

    #[test]
    fn operators_wait_only_for_probes_that_exist() {
        let known = named("probe", PRODUCT).unwrap();
        for state in crate::cluster::mesh::transient_states::TRANSIENT_STATES {
            assert!(known.contains_key(state), "{state}");
        }
    }

    #[test]
    fn tests_cover_only_probes_that_exist() {
        let (_, covered) = all_and_covered_probes().unwrap_or_else(|why| panic!("{why:#}"));
        assert_eq!(
            covered["a produce request names a partition twice"],
            Path::new("core/tests/it/log.rs")
        );
    }
}
