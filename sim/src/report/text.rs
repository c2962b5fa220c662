//! The report as text: the same timeline, with one line per event.

use super::data::Report;
use klamm_protocol::collections::{SharedSort as _, SortedMap};
use std::fmt::Write as _;

/// The maximum number of messages shown per group.
const GROUP_MESSAGES_MAX: usize = 80;

/// Renders the report.
#[must_use]
pub fn text(report: &Report) -> String {
    let mut text = String::new();
    write_header(report, &mut text);
    if !report.story.is_empty() {
        text.push_str("\nEvents leading to the violation\n");
        for (at, node, kind, what) in &report.story {
            line(&mut text, *at, *node, kind, what);
        }
    }
    if let Some(found) = &report.found {
        for group in groups_in(&found.what) {
            let _ =
                writeln!(text, "\nRequests and responses of group {group} before the violation");
            write_group_messages(report, group, found.at, &mut text);
        }
    }
    text.push_str("\nTimeline\n");
    let mut all: Vec<(u64, i64, &str, &str)> = Vec::new();
    all.extend(
        report
            .state_changes
            .iter()
            .map(|(at, node, state, why)| (*at, i64::from(*node), *state, why.as_str())),
    );
    // Faults have log lines. These bands add what only the network knows.
    let between = report.bands.iter().filter(|band| band.other.is_some());
    all.extend(
        between.map(|band| (band.from, i64::from(band.node), band.name, band.text.as_str())),
    );
    all.extend(
        report
            .notes
            .iter()
            .map(|(at, node, level, what)| (*at, i64::from(*node), *level, what.as_str())),
    );
    let ends = report
        .operations
        .iter()
        .filter(|operation| operation.5 != "ok")
        .map(|operation| (operation.2, -1, operation.5, operation.7.as_str()));
    all.extend(ends);
    all.shared_sort_by_key(|(at, ..)| *at);
    for (at, node, kind, what) in all {
        line(&mut text, at, node, kind, what);
    }
    for what in &report.omitted {
        let _ = writeln!(text, "omitted: {what}");
    }
    text
}

/// The groups that a violation mentions, by their names in the plan: `g0`, `g1`.
fn groups_in(what: &str) -> Vec<&str> {
    let is_group = |word: &&str| {
        word.strip_prefix('g').is_some_and(|number| {
            !number.is_empty() && number.bytes().all(|it| it.is_ascii_digit())
        })
    };
    let mut groups: Vec<&str> =
        what.split(|letter: char| !letter.is_alphanumeric()).filter(is_group).collect();
    groups.shared_sort();
    groups.dedup();
    groups
}

/// Writes a group's last messages before the violation, with the client of each. Repeated messages
/// are shown once.
fn write_group_messages(report: &Report, group: &str, until: u64, text: &mut String) {
    let prefix = format!("{group}: ");
    let apis = ["JoinGroup", "SyncGroup", "LeaveGroup", "ConsumerGroupHeartbeat"];
    let is_match = |api: usize| apis.contains(&report.apis[api]);
    let mut members: Vec<i64> = Vec::new();
    let (mut lines, mut last) = (Vec::new(), SortedMap::new());
    for (sent, received, from, to, _, is_response, _, description) in
        report.messages.iter().filter(|message| message.0 <= until && is_match(message.4))
    {
        let client = if *is_response == 1 { *to } else { *from };
        if *is_response == 0 && description.starts_with(&prefix) && !members.contains(&client) {
            members.push(client);
        }
        let is_new =
            *received < 0 || last.insert((client, *is_response), description) != Some(description);
        if members.contains(&client) && is_new {
            let received = if *received < 0 {
                "lost".to_owned()
            } else {
                format!("{:.6}s", *received as f64 / 1e9)
            };
            let way = if *is_response == 1 { "receives" } else { "sends" };
            lines.push((
                *sent,
                format!(
                    "client {} {way} ({received}) {}",
                    -client,
                    description.strip_prefix(&prefix).unwrap_or(description)
                ),
            ));
        }
    }
    for (at, line) in lines.iter().skip(lines.len().saturating_sub(GROUP_MESSAGES_MAX)) {
        let _ = writeln!(text, "{:12.6}s {line}", *at as f64 / 1e9);
    }
}

fn write_header(report: &Report, text: &mut String) {
    let verdict = if report.violations.is_empty() { "clean" } else { "violation" };
    let _ = writeln!(
        text,
        "seed {} tier {} verdict {verdict} trace {} events {}",
        report.seed, report.tier, report.trace, report.events
    );
    let _ = writeln!(
        text,
        "{:.3} virtual seconds on {} nodes",
        report.virtual_ns as f64 / 1e9,
        report.nodes.len()
    );
    let _ = writeln!(text, "replay: {}   (commit {})", report.replay, report.commit);
    for violation in &report.violations {
        let _ = writeln!(text, "violation: {violation}");
    }
    if let Some(name) = report
        .found
        .as_ref()
        .and_then(|found| found.partition)
        .map(|number| &report.partitions[number].name)
    {
        let _ = writeln!(text, "affected partition: {name}");
    }
}

fn line(text: &mut String, at: u64, node: i64, kind: &str, what: &str) {
    let node = match node {
        _ if node >= 0 => format!("node {node}"),
        _ if ["found", "decided"].contains(&kind) => String::new(),
        _ => "clients".to_owned(),
    };
    let kind = match kind {
        "found" => "violation",
        "decided" => "metadata",
        "note" => "log",
        other => other,
    };
    let _ = writeln!(text, "{:12.6}s {node:8} {kind:10} {what}", at as f64 / 1e9);
}
