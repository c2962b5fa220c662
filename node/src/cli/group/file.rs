//! Reads the offsets for `klamm group reset --to-file`: the JSON of `klamm group describe`, or the
//! CSV that `kafka-consumer-groups` exports.

use crate::cli::offsets::Offsets;
use anyhow::{Context as _, Result, bail};
use klamm_protocol::id::Offset;
use klamm_protocol::topic::TopicPartition;
use serde_json::Value;
use std::path::Path;

pub(super) fn read(path: &Path, group: &str) -> Result<Offsets> {
    let text = klamm_net::config::encoding::read(path)
        .with_context(|| format!("cannot read {}", path.display()))?;
    parse(&text, group).with_context(|| path.display().to_string())
}

fn parse(text: &str, group: &str) -> Result<Offsets> {
    let rows = if text.trim_start().starts_with(['{', '[']) {
        json_rows(text)?
    } else {
        csv_rows(text, group)?
    };
    let mut offsets = Offsets::new();
    for (part, offset) in rows {
        if let Some(other) = offsets.insert(part.clone(), offset).filter(|other| *other != offset) {
            bail!("{part} has two offsets, {other} and {offset}");
        }
    }
    Ok(offsets)
}

fn json_rows(text: &str) -> Result<Vec<(TopicPartition, Offset)>> {
    let offset = |row: &Value| {
        let part = TopicPartition::new(
            row["topic"].as_str()?,
            i32::try_from(row["partition"].as_i64()?).ok()?,
        );
        Some((part, Offset(row["committed"].as_i64().filter(|offset| *offset >= 0)?)))
    };
    let group: Value = serde_json::from_str(text).context("invalid JSON")?;
    let rows = group["partitions"]
        .as_array()
        .map(|rows| rows.iter().filter(|row| row.get("committed") != Some(&Value::Null)));
    rows.and_then(|rows| rows.map(offset).collect())
        .context("expected `partitions`, each with `topic`, `partition` and `committed`")
}

/// An export of several groups has the group in front, and only the rows of `group` count. No topic
/// name contains a separator or a quote.
fn csv_rows(text: &str, group: &str) -> Result<Vec<(TopicPartition, Offset)>> {
    let (mut rows, mut width) = (Vec::new(), None);
    for (number, line) in (1..).zip(text.replace("\r\n", "\n").split(['\r', '\n'])) {
        let separator = [';', '\t'].into_iter().find(|it| line.contains(*it)).unwrap_or(',');
        let mut fields: Vec<&str> =
            line.split(separator).map(|field| field.trim().trim_matches('"')).collect();
        while fields.pop_if(|last| last.is_empty()).is_some() {}
        let is_heading = ["topic,partition,offset", "group,topic,partition,offset"]
            .contains(&fields.join(",").to_lowercase().as_str());
        if fields.is_empty() || is_heading || line.starts_with('#') {
            continue;
        }
        let row = csv_row(&fields).filter(|_| *width.get_or_insert(fields.len()) == fields.len());
        let row = row.with_context(|| {
            format!(
                "line {number}: expected TOPIC,PARTITION,OFFSET with plain numbers, but found \
                 {line:?}"
            )
        })?;
        if fields.len() == 3 || fields[0] == group {
            rows.push(row);
        }
    }
    if rows.is_empty() && width == Some(4) {
        bail!("read as GROUP,TOPIC,PARTITION,OFFSET, it has no row for the group {group:?}");
    }
    Ok(rows)
}

fn csv_row(fields: &[&str]) -> Option<(TopicPartition, Offset)> {
    let ([topic, partition, offset] | [_, topic, partition, offset]) = fields else { return None };
    Some((
        TopicPartition::new(*topic, partition.parse().ok()?),
        Offset(offset.parse().ok().filter(|offset| *offset >= 0)?),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kafkas_export_is_read_as_spreadsheets_save_it() {
        let expected = Offsets::from([
            (TopicPartition::new("orders", 0), Offset(1200)),
            (TopicPartition::new("orders", 1), Offset(7)),
        ]);
        for text in [
            "orders,0,1200\norders,1,7\n\n",
            "Topic;Partition;Offset\r\n\"orders\";0;1200;\r\n;;\r\norders; 1; 7",
            "orders\t0\t1200\rorders\t1\t7",
            "g,orders,0,1200\nother,orders,0,5\ng,orders,1,7\n",
            r#"{"partitions":[{"topic":"orders","partition":0,"committed":1200},{"topic":"orders","partition":1,"committed":7}]}"#,
        ] {
            assert_eq!(parse(text, "g").expect(text), expected, "{text}");
        }
    }

    #[test]
    fn a_row_that_could_be_misread_is_refused() {
        for (text, cause) in [
            ("orders,0,7\norders,1,1,200", "line 2"),
            ("orders,0,1,200", "no row for the group"),
            ("orders;0;1.200", "line 1"),
            ("orders,0,1.2E+09", "line 1"),
            ("orders,0,-1", "line 1"),
            ("topic,offset,partition\norders,7,0", "line 1"),
            ("orders,0,1\norders,0,2", "two offsets"),
        ] {
            assert!(
                parse(text, "g").is_err_and(|why| format!("{why:#}").contains(cause)),
                "{text}"
            );
        }
    }
}
