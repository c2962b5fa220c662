//! The report as text: the same timeline, with one line per event.

use super::data::Sheet;
use klamm_protocol::collections::{SharedSort as _, SortedMap};
use std::fmt::Write as _;

/// The maximum number of messages shown per group.
const GROUP_MESSAGES_MAX: usize = 80;

/// Renders the report.
#[must_use]
pub fn text(sheet: &Sheet) -> String {
    let mut text = String::new();
    head(sheet, &mut text);
    if !sheet.story.is_empty() {
        text.push_str("\nEvents leading to the violation\n");
        for (at, node, kind, what) in &sheet.story {
            line(&mut text, *at, *node, kind, what);
        }
    }
    if let Some(found) = &sheet.found {
        for group in groups_in(&found.what) {
            let _ =
                writeln!(text, "\nRequests and responses of group {group} before the violation");
            write_group_messages(sheet, group, found.at, &mut text);
        }
    }
    text.push_str("\nTimeline\n");
    let mut all: Vec<(u64, i64, &str, &str)> = Vec::new();
    all.extend(
        sheet
            .turns
            .iter()
            .map(|(at, node, state, why)| (*at, i64::from(*node), *state, why.as_str())),
    );
    // Faults have log lines. These bands add what only the network knows.
    let between = sheet.bands.iter().filter(|band| band.other.is_some());
    all.extend(
        between.map(|band| (band.from, i64::from(band.node), band.name, band.text.as_str())),
    );
    all.extend(
        sheet
            .notes
            .iter()
            .map(|(at, node, level, what)| (*at, i64::from(*node), *level, what.as_str())),
    );
    let ends = sheet
        .deeds
        .iter()
        .filter(|operation| operation.5 != "ok")
        .map(|operation| (operation.2, -1, operation.5, operation.7.as_str()));
    all.extend(ends);
    all.shared_sort_by_key(|(at, ..)| *at);
    for (at, node, kind, what) in all {
        line(&mut text, at, node, kind, what);
    }
    for what in &sheet.left_out {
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
fn write_group_messages(sheet: &Sheet, group: &str, until: u64, text: &mut String) {
    let prefix = format!("{group}: ");
    let apis = ["JoinGroup", "SyncGroup", "LeaveGroup", "ConsumerGroupHeartbeat"];
    let is_meant = |api: usize| apis.contains(&sheet.apis[api]);
    let mut members: Vec<i64> = Vec::new();
    let (mut lines, mut last) = (Vec::new(), SortedMap::new());
    for (sent, came, from, to, _, is_answer, _, words) in
        sheet.messages.iter().filter(|message| message.0 <= until && is_meant(message.4))
    {
        let client = if *is_answer == 1 { *to } else { *from };
        if *is_answer == 0 && words.starts_with(&prefix) && !members.contains(&client) {
            members.push(client);
        }
        let is_new = *came < 0 || last.insert((client, *is_answer), words) != Some(words);
        if members.contains(&client) && is_new {
            let came =
                if *came < 0 { "lost".to_owned() } else { format!("{:.6}s", *came as f64 / 1e9) };
            let way = if *is_answer == 1 { "receives" } else { "sends" };
            lines.push((
                *sent,
                format!(
                    "client {} {way} ({came}) {}",
                    -client,
                    words.strip_prefix(&prefix).unwrap_or(words)
                ),
            ));
        }
    }
    for (at, line) in lines.iter().skip(lines.len().saturating_sub(GROUP_MESSAGES_MAX)) {
        let _ = writeln!(text, "{:12.6}s {line}", *at as f64 / 1e9);
    }
}

fn head(sheet: &Sheet, text: &mut String) {
    let verdict = if sheet.violations.is_empty() { "clean" } else { "violation" };
    let _ = writeln!(
        text,
        "seed {} tier {} verdict {verdict} trace {} events {}",
        sheet.seed, sheet.tier, sheet.trace, sheet.events
    );
    let _ = writeln!(
        text,
        "{:.3} virtual seconds on {} nodes",
        sheet.virtual_ns as f64 / 1e9,
        sheet.nodes.len()
    );
    let _ = writeln!(text, "replay: {}   (commit {})", sheet.replay, sheet.commit);
    for violation in &sheet.violations {
        let _ = writeln!(text, "violation: {violation}");
    }
    if let Some(name) = sheet
        .found
        .as_ref()
        .and_then(|found| found.partition)
        .map(|number| &sheet.partitions[number].name)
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
        "stands" => "state",
        "note" => "log",
        other => other,
    };
    let _ = writeln!(text, "{:12.6}s {node:8} {kind:10} {what}", at as f64 / 1e9);
}
