//! Compares verdicts with Jepsen's checker. Its verdicts on the hand-made, random and mutated
//! histories are in `original/verdicts.txt`. To record them again, name a command that runs
//! `original/judge.clj`:
//!
//! ```text
//! JEPSEN_ORIGINAL='java -cp … clojure.main original/judge.clj' cargo test -p klamm-checker original
//! ```

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use klamm_checker::check::{Options, Verdict, check};
use klamm_checker::edn::write_edn_line;
use klamm_checker::history::{Action, History};

use crate::{broken, by_hand, wild};

/// How many wild histories.
const WILD: u64 = 1_000;

/// A name, a history, and whether cycles are sought with write dependencies.
type Judged = (String, History, bool);

#[test]
fn verdicts_match_jepsens_checker() {
    let judged: Vec<Judged> = by_hand::all()
        .into_iter()
        .map(|case| (case.name, case.history, case.options.ww_deps))
        .chain(
            broken::real()
                .into_iter()
                .map(|(name, _, history)| (format!("real: {name}"), history, false)),
        )
        .chain((0..WILD).map(|seed| (format!("wild {seed}"), wild::history(seed), seed % 4 == 0)))
        .collect();
    if let Ok(command) = std::env::var("JEPSEN_ORIGINAL") {
        record(&command, &judged);
    }
    let text = fs::read_to_string(file("verdicts.txt")).expect("recorded");
    let recorded = verdicts(&text);
    let mut differ = String::new();
    for (name, history, ww_deps) in &judged {
        let theirs = recorded
            .get(name.as_str())
            .unwrap_or_else(|| panic!("no verdict is recorded of: {name}"));
        let ours = ours(history, *ww_deps);
        if leveled(&ours, *ww_deps) != leveled(theirs, *ww_deps) {
            writeln!(differ, "{name}\n  ours   {ours}\n  theirs {theirs}")
                .expect("a string takes all");
        }
    }
    assert!(differ.is_empty(), "{differ}");
    assert_eq!(recorded.len(), judged.len(), "verdicts are recorded of histories that are gone");
}

/// Our verdict in the words of `judge.clj`.
fn ours(history: &History, ww_deps: bool) -> String {
    let report = check(history, &Options { ww_deps, only_jepsens: true, ..Options::default() });
    if report.verdict == Verdict::Undecided {
        return report.verdict.to_string();
    }
    let named = |allowed: bool| {
        let found = report
            .found
            .iter()
            .filter(|(kind, found)| kind.is_jepsens() && found.allowed == allowed);
        let mut names: Vec<&str> = found.map(|(kind, _)| kind.name()).collect();
        names.sort_unstable();
        names.join(" ")
    };
    format!("{}: {}; allowed: {}", report.verdict, named(false), named(true)).trim_end().to_owned()
}

/// With write dependencies every cycle is allowed, and Elle names one by what its edges may also be
/// taken for: then only that there are cycles is compared.
fn leveled(verdict: &str, ww_deps: bool) -> String {
    let is_cycle = |word: &str| word.starts_with("G0") || word.starts_with("G1c");
    let words =
        verdict.split(' ').map(|word| if ww_deps && is_cycle(word) { "cycle" } else { word });
    let mut words: Vec<&str> = words.collect();
    words.dedup();
    words.join(" ")
}

/// Name → verdict. A verdict stands above the histories that got it.
fn verdicts(text: &str) -> BTreeMap<String, String> {
    let mut verdicts = BTreeMap::new();
    let mut verdict = "";
    for line in text.lines().filter(|line| !line.starts_with('#')) {
        match line.strip_prefix("  ") {
            None => verdict = line,
            Some(seeds) if seeds.starts_with("wild ") => {
                let seeds = seeds.split(' ').skip(1);
                verdicts.extend(seeds.map(|seed| (format!("wild {seed}"), verdict.to_owned())));
            }
            Some(name) => drop(verdicts.insert(name.to_owned(), verdict.to_owned())),
        }
    }
    verdicts
}

fn record(command: &str, judged: &[Judged]) {
    let folder = Path::new(env!("CARGO_TARGET_TMPDIR")).join("original");
    fs::create_dir_all(&folder).expect("a folder for the histories");
    let mut list = String::new();
    for (at, (_, history, ww_deps)) in judged.iter().enumerate() {
        let path = folder.join(format!("{at}.edn"));
        let mut text = Vec::new();
        history
            .ops()
            .iter()
            .for_each(|op| write_edn_line(op, &mut text).expect("a vector takes all"));
        fs::write(&path, text).expect("the folder takes it");
        let subscribes =
            history.ops().iter().any(|op| matches!(op.action, Action::Subscribe { .. }));
        let words = [(" ww-deps", *ww_deps), (" subscribe", subscribes)]
            .map(|(word, holds)| if holds { word } else { "" })
            .concat();
        writeln!(list, "{}{words}", path.display()).expect("a string takes all");
    }
    fs::write(folder.join("list"), list).expect("the folder takes it");
    let list = fs::File::open(folder.join("list")).expect("just written");
    let output = Command::new("sh")
        .args(["-c", command])
        .stdin(list)
        .stderr(Stdio::inherit())
        .output()
        .expect("a shell");
    let answers = String::from_utf8(output.stdout).expect("text");
    assert_eq!(
        answers.lines().count(),
        judged.len(),
        "the original did not answer about each history"
    );
    let mut by_verdict: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for ((name, _, _), verdict) in judged.iter().zip(answers.lines()) {
        by_verdict.entry(verdict.trim_end()).or_default().push(name);
    }
    fs::write(file("verdicts.txt"), written(&by_verdict)).expect("the record can be written");
}

fn written(by_verdict: &BTreeMap<&str, Vec<&str>>) -> String {
    let mut text = "# What Jepsen's own checker says of each history. Written by `original.rs`, \
                    which tells how.\n"
        .to_owned();
    for (verdict, names) in by_verdict {
        let seeds: Vec<&str> = names.iter().filter_map(|name| name.strip_prefix("wild ")).collect();
        let others = names
            .iter()
            .filter(|name| !name.starts_with("wild "))
            .map(|name| format!("  {name}\n"));
        write!(text, "{verdict}\n{}", others.collect::<String>()).expect("a string takes all");
        for seeds in seeds.chunks(24) {
            writeln!(text, "  wild {}", seeds.join(" ")).expect("a string takes all");
        }
    }
    text
}

fn file(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/it/original").join(name)
}
