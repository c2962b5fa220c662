//! A record as one line of JSON, as `klamm consume` prints it and `klamm produce` reads it.
//!
//! Bytes are a string, or null if absent. Those that are not UTF-8 also have a field `NAME_base64`,
//! which is exact.

use anyhow::{Context as _, Result, anyhow};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use klamm_protocol::id::PartitionIndex;
use klamm_protocol::time::Timestamp;
use klamm_protocol::topic::TopicPartition;
use klamm_protocol::wire::record::{Header, Payload, Record};
use serde::Serialize;
use serde_json::value::RawValue;
use serde_json::{Map, Value, json};
use std::borrow::Cow;
use std::collections::BTreeMap;

/// A line of input.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Input {
    pub(super) payload: Payload,
    pub(super) timestamp: Option<Timestamp>,
    pub(super) partition: Option<PartitionIndex>,
    /// Whether it was read from a topic, as its `offset` shows.
    pub(super) is_copy: bool,
}

/// A record for serialization. All fields are in alphabetical order.
#[derive(Serialize)]
struct RecordJson<'a> {
    #[serde(skip_serializing_if = "Vec::is_empty")]
    headers: Vec<HeaderJson<'a>>,
    key: Option<Cow<'a, str>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key_base64: Option<String>,
    offset: i64,
    partition: i32,
    timestamp: i64,
    topic: &'a str,
    value: Option<Cow<'a, str>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value_base64: Option<String>,
}

#[derive(Serialize)]
struct HeaderJson<'a> {
    key: Option<Cow<'a, str>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key_base64: Option<String>,
    value: Option<Cow<'a, str>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value_base64: Option<String>,
}

/// Appends the record to `out`, without a line break.
pub(super) fn write(out: &mut Vec<u8>, part: &TopicPartition, record: &Record) {
    let Payload { key, value, headers } = &record.payload;
    let headers = headers.iter().map(|header| {
        let (key, key_base64) = text_and_base64(Some(&header.name));
        let (value, value_base64) = text_and_base64(header.value.as_deref());
        HeaderJson { key, key_base64, value, value_base64 }
    });
    let (key, key_base64) = text_and_base64(key.as_deref());
    let (value, value_base64) = text_and_base64(value.as_deref());
    let json = RecordJson {
        headers: headers.collect(),
        key,
        key_base64,
        offset: record.offset.0,
        partition: part.partition.0,
        timestamp: record.timestamp.0,
        topic: &part.topic,
        value,
        value_base64,
    };
    serde_json::to_writer(out, &json).expect("writing to a Vec cannot fail");
}

fn text_and_base64(bytes: Option<&[u8]>) -> (Option<Cow<'_, str>>, Option<String>) {
    let Some(bytes) = bytes else { return (None, None) };
    match str::from_utf8(bytes) {
        Ok(text) => (Some(text.into()), None),
        Err(_) => (Some(String::from_utf8_lossy(bytes)), Some(STANDARD.encode(bytes))),
    }
}

/// Also reads the output of `kcat -J`. An unknown field is an error, because its data would be
/// lost.
pub(super) fn read(line: &[u8]) -> Result<Input> {
    let line = line.strip_prefix("\u{feff}".as_bytes()).unwrap_or(line);
    let mut object: Map<String, Value> = serde_json::from_slice(line)
        .map_err(|_| anyhow!("expected one JSON object on the line"))?;
    keep_nested_values(line, &mut object);
    let partition = object.remove("partition").filter(|it| !it.is_null());
    let index = |it: Value| {
        it.as_u64()
            .and_then(|number| i32::try_from(number).ok())
            .context("`partition` must be a number from 0")
    };
    let (partition, is_copy) =
        (partition.map(index).transpose()?.map(PartitionIndex), object.contains_key("offset"));
    object.retain(|name, _| !["topic", "offset", "tstype", "broker"].contains(&name.as_str()));
    for (of_kcat, ours) in [("payload", "value"), ("ts", "timestamp")] {
        if !object.contains_key(ours) {
            object
                .remove(of_kcat)
                .into_iter()
                .for_each(|value| drop(object.insert(ours.to_owned(), value)));
        }
    }
    let timestamp = object.remove("timestamp").filter(|it| !it.is_null());
    let timestamp = timestamp
        .map(|it| {
            it.as_i64()
                .filter(|ms| *ms >= -1)
                .context("`timestamp` must be milliseconds since 1970")
        })
        .transpose()?;
    let headers: Option<Vec<Map<String, Value>>> = serde_json::from_value(as_list(
        object.remove("headers").unwrap_or_default(),
    ))
    .map_err(|_| anyhow!(r#"`headers` must be a list such as [{{"key": "a", "value": "b"}}]"#))?;
    let header = |object| {
        let (name, value) = take(object).map_err(|why| anyhow!("in a header, {why:#}"))?;
        anyhow::Ok(Header { name: name.context("a header needs a `key`")?, value })
    };
    let headers = headers.into_iter().flatten().map(header).collect::<Result<_, _>>()?;
    let (key, value) = take(object)?;
    Ok(Input {
        payload: Payload { key, value, headers },
        timestamp: timestamp.filter(|ms| *ms >= 0).map(Timestamp),
        partition,
        is_copy,
    })
}

/// An object or array as the key or value stands for its own text. Serializing it again would
/// reorder its fields and round its numbers.
fn keep_nested_values(line: &[u8], object: &mut Map<String, Value>) {
    let is_nested = |name: &str, value: &Value| {
        ["key", "value", "payload"].contains(&name) && (value.is_object() || value.is_array())
    };
    if object.iter().any(|(name, value)| is_nested(name, value)) {
        let texts: BTreeMap<String, &RawValue> =
            serde_json::from_slice(line).expect("the line is an object");
        object
            .iter_mut()
            .filter(|(name, value)| is_nested(name, value))
            .for_each(|(name, value)| *value = texts[name].get().into());
    }
}

/// Headers may also be one object, or a list in which names and values alternate.
fn as_list(headers: Value) -> Value {
    match headers {
        Value::Object(all) => {
            all.into_iter().map(|(key, value)| json!({ "key": key, "value": value })).collect()
        }
        Value::Array(all)
            if all.first().is_some_and(Value::is_string) && all.len().is_multiple_of(2) =>
        {
            all.chunks(2).map(|pair| json!({ "key": pair[0], "value": pair[1] })).collect()
        }
        other @ (Value::Null
        | Value::Bool(_)
        | Value::Number(_)
        | Value::String(_)
        | Value::Array(_)) => other,
    }
}

/// The key and the value of an object that has nothing else.
fn take(mut object: Map<String, Value>) -> Result<(Option<Bytes>, Option<Bytes>)> {
    let has_value = object.contains_key("value") || object.contains_key("value_base64");
    let mut bytes =
        |name: &str| match (object.remove(&format!("{name}_base64")), object.remove(name)) {
            (Some(exact), _) => {
                let decoded = exact.as_str().and_then(|text| STANDARD.decode(text).ok());
                decoded
                    .map(|bytes| Some(Bytes::from(bytes)))
                    .with_context(|| format!("`{name}_base64` is not Base64"))
            }
            (None, None | Some(Value::Null)) => Ok(None),
            (None, Some(Value::String(text))) => Ok(Some(text.into())),
            (None, Some(_)) => Err(anyhow!("`{name}` must be a string or null")),
        };
    let pair = (bytes("key")?, bytes("value")?);
    match object.keys().next() {
        Some(name) => Err(anyhow!(
            "the field {name:?} is unknown (to send each line as it is, omit `-f json`)"
        )),
        None if !has_value => Err(anyhow!("`value` is missing; use null for a tombstone")),
        None => Ok(pair),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use klamm_protocol::id::Offset;

    #[test]
    fn every_kind_of_bytes_survives() {
        let kinds = [None, Some(&b""[..]), Some("é\n\0".as_bytes()), Some(b"\xff\xfe")]
            .map(|bytes| bytes.map(Bytes::from_static));
        for bytes in &kinds {
            let headers = kinds
                .iter()
                .map(|value| Header {
                    name: bytes.clone().unwrap_or_default(),
                    value: value.clone(),
                })
                .collect();
            let payload = Payload { key: bytes.clone(), value: bytes.clone(), headers };
            let record =
                Record { offset: Offset(1), timestamp: Timestamp(5), payload: payload.clone() };
            let expected = Input {
                payload,
                timestamp: Some(Timestamp(5)),
                partition: Some(PartitionIndex(2)),
                is_copy: true,
            };
            let mut line = Vec::new();
            write(&mut line, &TopicPartition::new("t", 2), &record);
            assert_eq!(read(&line).unwrap(), expected);
            let sorted: Value = serde_json::from_slice(&line).unwrap();
            assert_eq!(sorted.to_string(), String::from_utf8(line).unwrap());
        }
    }

    #[test]
    fn the_output_of_kcat_and_headers_as_an_object_are_read() {
        let ours = read(br#"{"key": "k", "value": "v", "timestamp": 5, "headers": [{"key": "a", "value": "b"}]}"#).unwrap();
        let kcat = r#"{"topic":"t","partition":0,"offset":1,"tstype":"create","ts":5,"broker":1,"headers":["a","b"],"key":"k","payload":"v"}"#;
        for line in [kcat, r#"{"key": "k", "value": "v", "timestamp": 5, "headers": {"a": "b"}}"#] {
            let input = read(line.as_bytes()).unwrap();
            assert_eq!((&input.payload, input.timestamp), (&ours.payload, ours.timestamp));
        }
    }

    #[test]
    fn an_object_as_the_value_is_sent_as_it_was_written() {
        let value = r#"{"z": 12345678901234567890123, "a": [1.10, "\u00e9"]}"#;
        let Input { payload, .. } =
            read(format!(r#"{{"key": [1], "value": {value} }}"#).as_bytes()).unwrap();
        assert_eq!((payload.key, payload.value), (Some("[1]".into()), Some(value.into())));
    }

    #[test]
    fn a_line_that_would_lose_data_is_rejected() {
        for (line, cause) in [
            (r#"{"key": "k"}"#, "`value` is missing"),
            (r#"{"kye": "k", "value": "v"}"#, "\"kye\" is unknown"),
            (r#"{"value": 1}"#, "must be a string"),
            (r#"{"value_base64": "!"}"#, "not Base64"),
            (r#"{"value": "v", "timestamp": "today"}"#, "milliseconds"),
            (r#"{"value": "v", "headers": ["a"]}"#, "must be a list"),
            ("words", "one JSON object"),
        ] {
            assert!(
                read(line.as_bytes()).is_err_and(|why| format!("{why:#}").contains(cause)),
                "{line}"
            );
        }
    }
}
