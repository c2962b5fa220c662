//! The page of a run: what was found and which operations show it, and how latency and rate went
//! while faults came and went. One file that needs nothing from outside, and no script.

mod bands;
mod chart;

use super::store::Outcome;
pub(super) use bands::LAST_PHASE;
use bands::Times;
use klamm_checker::check::{Case, Found, Kind};
use klamm_checker::history::{Action, History, Op, Process, Stage, write_json_line};
use std::collections::BTreeMap;
use std::fmt::Write as _;

const FRAME: &str = include_str!("page.html");
/// How much of an operation is shown: a poll may hold hundreds of records.
const OPERATION_CHARS_MAX: usize = 600;
/// How many cases of one anomaly are shown.
const CASES_MAX: usize = 5;

/// One operation that ended: when it began, how long it took, and how it went.
struct Done {
    began: u64,
    took: u64,
    name: Name,
}

/// How an operation is drawn.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Name {
    Poll,
    Send,
    Info,
    Fail,
}

/// The page of a run that left `history`, in a folder that is called `folder`.
pub(super) fn page(history: &History, outcome: &Outcome, folder: &str) -> String {
    let (times, done) = (Times::of(history), done(history));
    let mut body = head(outcome);
    body += &chart::faults(&times);
    body += &chart::latency(&done, &times);
    body += &chart::rate(&done, &times);
    body += &findings(history, outcome, &times);
    let _ = write!(
        body,
        "<h2>Next steps</h2><pre>cargo jepsen check {0}/history.jsonl        # check the history \
         again\ngrep '\"process\":\"nemesis\"' {0}/history.jsonl   # list the faults and their \
         times\nless {0}/n1/node.log                        # read a node's log</pre>",
        escaped(folder)
    );
    let title = format!("{}: {}", outcome.verdict(), escaped(folder));
    let (before, behind) =
        FRAME.split_once("/*BODY*/").expect("the frame has a place for the body");
    format!("{}{body}{behind}", before.replace("/*TITLE*/", &title))
}

fn head(outcome: &Outcome) -> String {
    let verdict = outcome.verdict();
    let ended = outcome.report.ended;
    let mut head =
        format!("<h1>Consistency test <span class=\"verdict {verdict}\">{verdict}</span></h1><dl>");
    let counts = [("ok", ended.ok), ("failed", ended.fail), ("unknown", ended.info)]
        .map(|(name, count)| (name, count.to_string()));
    let downloads =
        outcome.bucket_bytes_read.map(|bytes| ("bytes from the bucket", bytes.to_string()));
    for (name, value) in outcome.run.iter().chain(&counts).chain(&downloads) {
        let _ = write!(head, "<div><dt>{name}</dt><dd>{}</dd></div>", escaped(value));
    }
    head + "</dl>"
}

fn findings(history: &History, outcome: &Outcome, times: &Times) -> String {
    let mut text = String::from("<h2>Anomalies</h2>");
    for death in &outcome.deaths {
        let _ = write!(text, "<div class=\"case\">{}</div>", escaped(death));
    }
    if outcome.unread > 0 {
        let _ = write!(
            text,
            "<div class=\"case\">{} clients did not reach the end of every key during the final \
             reads.</div>",
            outcome.unread
        );
    }
    for (kind, found) in &outcome.report.found {
        text += &anomaly(history, times, *kind, found);
    }
    if outcome.deaths.is_empty() && outcome.unread == 0 && outcome.report.found.is_empty() {
        text += "<p>No anomalies found.</p>";
    }
    text
}

fn anomaly(history: &History, times: &Times, kind: Kind, found: &Found) -> String {
    let (class, allowed) =
        if found.allowed { ("case allowed", " (allowed in this test)") } else { ("case", "") };
    let mut text = format!("<div class=\"{class}\"><b>{kind}</b>, {} found{allowed}", found.count);
    for case in found.cases.iter().take(CASES_MAX) {
        text += &shown(history, times, case);
    }
    text + "</div>"
}

/// A case with its operations, each with the faults in which it ended.
fn shown(history: &History, times: &Times, case: &Case) -> String {
    let mut text = format!("<details><summary>{}</summary><pre>", escaped(&case.to_string()));
    for index in &case.ops {
        let op = usize::try_from(*index).ok().and_then(|index| history.ops().get(index));
        if let Some(op) = op {
            text += &escaped(&line(op));
            for band in
                times.bands.iter().filter(|band| (band.from..=band.until).contains(&op.time))
            {
                let _ = write!(text, "\n    during {} {}", band.kind, escaped(&band.what));
            }
            text.push('\n');
        }
    }
    text + "</pre></details>"
}

fn line(op: &Op) -> String {
    let mut line = Vec::new();
    write_json_line(op, &mut line).expect("memory takes everything");
    let line = String::from_utf8(line).expect("JSON is UTF-8");
    let mut shown: String = line.trim_end().chars().take(OPERATION_CHARS_MAX).collect();
    if shown.len() < line.trim_end().len() {
        shown.push('…');
    }
    shown
}

/// The sends and polls that ended, in the order of their ends.
fn done(history: &History) -> Vec<Done> {
    let mut open: BTreeMap<Process, u64> = BTreeMap::new();
    let mut done = Vec::new();
    for op in history.ops() {
        let Action::Micro { .. } = op.action else { continue };
        let name = match op.stage {
            Stage::Invoke => {
                open.insert(op.process, op.time);
                continue;
            }
            Stage::Ok if op.action.name() == "poll" => Name::Poll,
            Stage::Ok => Name::Send,
            Stage::Fail => Name::Fail,
            Stage::Info => Name::Info,
        };
        let began = open.remove(&op.process).unwrap_or(op.time);
        done.push(Done { began, took: op.time - began, name });
    }
    done
}

fn escaped(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('"', "&quot;")
}

impl Name {
    const ALL: [Self; 4] = [Self::Poll, Self::Send, Self::Info, Self::Fail];

    fn class(self) -> &'static str {
        match self {
            Self::Poll => "poll",
            Self::Send => "send",
            Self::Info => "info",
            Self::Fail => "fail",
        }
    }

    fn label(self) -> &'static str {
        match self {
            Self::Poll => "successful polls",
            Self::Send => "successful sends",
            Self::Info => "unknown outcomes",
            Self::Fail => "failures",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use klamm_checker::check::{Options, check};
    use klamm_checker::history::{Completion, Key, Offset, Recorder, Value};

    #[test]
    fn the_page_shows_faults_and_the_operations_behind_an_anomaly() {
        let client = Process::Client(0);
        let mut recorder = Recorder::default();
        recorder.nemesis(0, "start-kill", "n1 <One>");
        recorder.invoke(1, client, Action::send(Key(0), Value(77)));
        recorder.complete(2, client, Completion::ok(Action::sent(Key(0), Offset(0), Value(77))));
        recorder.nemesis(9, "stop-kill", "n1 <One>");
        let history = recorder.finish();
        let report = check(&history, &Options::default());
        let (run, faults, deaths) = (Vec::new(), BTreeMap::new(), Vec::new());
        let outcome = Outcome {
            run,
            faults,
            deaths,
            unread: 0,
            is_read: true,
            bucket_bytes_read: None,
            report,
        };
        let page = page(&history, &outcome, "store");
        for part in [
            "invalid</span>",
            "<b>unseen</b>",
            "[0,77]",
            "during kill n1 &lt;One&gt;",
            "class=\"band\"",
        ] {
            assert!(page.contains(part), "{part} is missing in {page}");
        }
    }
}
