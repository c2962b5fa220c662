//! Output formats for `klamm consume`.

use crate::cli::{record_json, terminal};
use anyhow::{Result, anyhow, bail};
use klamm_protocol::topic::TopicPartition;
use klamm_protocol::wire::record::Record;
use std::io::{self, BufWriter, IsTerminal as _, Stdout, Write};

/// What a printed record looks like.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Shape {
    /// The value and a line break.
    Value,
    /// One JSON object a line.
    Json,
    /// Parts in order.
    Pattern(Vec<Part>),
}

/// A part of a pattern.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Part {
    Text(String),
    Topic,
    Partition,
    Offset,
    Time,
    Key,
    Headers,
    Value,
}

impl Shape {
    /// `value`, `json`, or a pattern. A pattern without a line break at its end gets one.
    pub(super) fn parse(text: &str) -> Result<Self> {
        match text {
            "value" => Ok(Self::Value),
            "json" => Ok(Self::Json),
            pattern => parts(pattern).map(Self::Pattern),
        }
    }
}

fn parts(pattern: &str) -> Result<Vec<Part>> {
    let (mut parts, mut chars) = (Vec::new(), pattern.chars().peekable());
    while let Some(c) = chars.next() {
        let next = chars.next_if(|next| (c == '%' && !next.is_whitespace()) || c == '\\');
        let part = match (c, next) {
            ('%', Some('t')) => Part::Topic,
            ('%', Some('p')) => Part::Partition,
            ('%', Some('o')) => Part::Offset,
            ('%', Some('T')) => Part::Time,
            ('%', Some('k')) => Part::Key,
            ('%', Some('h')) => Part::Headers,
            ('%', Some('v' | 's')) => Part::Value,
            ('\\', Some('n')) => Part::Text("\n".to_owned()),
            ('\\', Some('r')) => Part::Text("\r".to_owned()),
            ('\\', Some('t')) => Part::Text("\t".to_owned()),
            ('%', Some('%')) | ('\\', Some('\\')) | (_, None) => Part::Text(c.to_string()),
            (_, Some(next)) => bail!(
                "`{c}{next}` is not a placeholder; --help lists them, and `{c}{c}` prints `{c}`"
            ),
        };
        match (parts.last_mut(), part) {
            (Some(Part::Text(text)), Part::Text(more)) => text.push_str(&more),
            (_, part) => parts.push(part),
        }
    }
    if parts.iter().all(|part| matches!(part, Part::Text(_))) {
        bail!("expected value, json, or a pattern with a placeholder such as %v");
    }
    if !matches!(parts.last(), Some(Part::Text(text)) if text.ends_with('\n')) {
        parts.push(Part::Text("\n".to_owned()));
    }
    Ok(parts)
}

/// Prints records to standard output.
#[derive(Debug)]
pub(super) struct Printer {
    shape: Shape,
    out: BufWriter<Stdout>,
    /// Reused for each line of JSON.
    line: Vec<u8>,
    is_terminal: bool,
    printed: u64,
}

impl Printer {
    pub(super) fn new(shape: Shape) -> Self {
        Self {
            shape,
            out: BufWriter::with_capacity(64 << 10, io::stdout()),
            line: Vec::new(),
            is_terminal: io::stdout().is_terminal(),
            printed: 0,
        }
    }

    pub(super) fn printed(&self) -> u64 {
        self.printed
    }

    pub(super) fn print(&mut self, part: &TopicPartition, record: &Record) -> Result<()> {
        self.printed += 1;
        write(&mut self.out, &mut self.line, self.is_terminal, &self.shape, part, record)
            .map_err(failed)
    }

    pub(super) fn flush(&mut self) -> Result<()> {
        self.out.flush().map_err(failed)
    }
}

/// The error if the output is piped to a program that has ended.
#[derive(Debug, thiserror::Error)]
#[error("standard output is closed")]
pub(super) struct PipeClosed;

fn failed(error: io::Error) -> anyhow::Error {
    if error.kind() == io::ErrorKind::BrokenPipe {
        return PipeClosed.into();
    }
    anyhow!("cannot write to standard output: {error}")
}

fn write<W: Write>(
    out: &mut W,
    line: &mut Vec<u8>,
    is_terminal: bool,
    shape: &Shape,
    part: &TopicPartition,
    record: &Record,
) -> io::Result<()> {
    let field = |out: &mut W, bytes: Option<&[u8]>| match bytes {
        Some(bytes) if is_terminal => out.write_all(terminal::escape(bytes).as_bytes()),
        Some(bytes) => out.write_all(bytes),
        None => Ok(()),
    };
    let (key, value) = (record.payload.key.as_deref(), record.payload.value.as_deref());
    match shape {
        Shape::Value => field(out, value).and_then(|()| out.write_all(b"\n")),
        Shape::Json => {
            line.clear();
            record_json::write(line, part, record);
            line.push(b'\n');
            field(out, Some(line))
        }
        Shape::Pattern(parts) => parts.iter().try_for_each(|piece| match piece {
            Part::Text(text) => out.write_all(text.as_bytes()),
            Part::Topic => field(out, Some(part.topic.as_bytes())),
            Part::Partition => write!(out, "{}", part.partition),
            Part::Offset => write!(out, "{}", record.offset),
            Part::Time => write!(out, "{}", record.timestamp.0),
            Part::Key => field(out, key),
            Part::Headers => {
                record.payload.headers.iter().enumerate().try_for_each(|(at, header)| {
                    let separator: &[u8] = if at == 0 { b"" } else { b"," };
                    [separator, &header.name, b"=", header.value.as_deref().unwrap_or_default()]
                        .into_iter()
                        .try_for_each(|piece| field(out, Some(piece)))
                })
            }
            Part::Value => field(out, value),
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use klamm_protocol::id::Offset;
    use klamm_protocol::time::Timestamp;
    use klamm_protocol::wire::record::Payload;

    fn check(format: &str, want: &str) {
        let payload = Payload {
            key: Some(Bytes::from_static(b"k")),
            value: Some(Bytes::from_static(b"a \"b\"")),
            headers: Vec::new(),
        };
        let record = Record { offset: Offset(7), timestamp: Timestamp(1000), payload };
        let mut out = Vec::new();
        write(
            &mut out,
            &mut Vec::new(),
            false,
            &Shape::parse(format).unwrap(),
            &TopicPartition::new("words", 3),
            &record,
        )
        .expect("memory takes everything");
        assert_eq!(String::from_utf8_lossy(&out), want, "{format}");
    }

    #[test]
    fn a_record_in_every_shape() {
        check("value", "a \"b\"\n");
        check(
            "json",
            "{\"key\":\"k\",\"offset\":7,\"partition\":3,\"timestamp\":1000,\"topic\":\"words\",\"\
             value\":\"a \\\"b\\\"\"}\n",
        );
        check("%t[%p]@%o %T %k=%v", "words[3]@7 1000 k=a \"b\"\n");
        check("%k\\t%v\\n", "k\ta \"b\"\n");
        check("%s", "a \"b\"\n");
        check("%o% %%v %p%", "7% %v 3%\n");
    }

    #[test]
    fn a_format_that_is_not_understood_is_an_error() {
        for format in ["%k %z", "%10s", "%{key}", "%v\\x00", "jsno", "JSON", "{key}", ""] {
            assert!(Shape::parse(format).is_err(), "{format}");
        }
    }
}
