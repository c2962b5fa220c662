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
use serde_json::value::RawValue;
use serde_json::{Map, Value, json};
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

pub(super) fn write(part: &TopicPartition, record: &Record) -> Value {
    let Payload { key, value, headers } = &record.payload;
    let mut object = json!({ "topic": &*part.topic, "partition": part.partition.0, "offset": record.offset.0, "timestamp": record.timestamp.0 });
    put(&mut object, key.as_ref(), value.as_ref());
    let header = |header: &Header| {
        let mut object = json!({});
        put(&mut object, Some(&header.name), header.value.as_ref());
        object
    };
    if !headers.is_empty() {
        object["headers"] = headers.iter().map(header).collect();
    }
    object
}

fn put(object: &mut Value, key: Option<&Bytes>, value: Option<&Bytes>) {
    for (name, bytes) in [("key", key), ("value", value)] {
        object[name] = bytes.map(|bytes| String::from_utf8_lossy(bytes).into_owned()).into();
        if let Some(bytes) = bytes.filter(|bytes| std::str::from_utf8(bytes).is_err()) {
            object[format!("{name}_base64")] = STANDARD.encode(bytes).into();
        }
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
            assert_eq!(
                read(write(&TopicPartition::new("t", 2), &record).to_string().as_bytes()).unwrap(),
                expected
            );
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
