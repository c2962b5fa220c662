//! The output of a template, in which inserted values can be told from the template's own text and
//! escaped for their destination.

use anyhow::{Result, bail};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use std::io;
use std::sync::{Arc, Mutex, MutexGuard};

/// Everything but the unreserved characters of RFC 3986.
const URL_COMPONENT: &AsciiSet =
    &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// A rendered template.
#[derive(Debug, Default)]
pub(in crate::monitoring::lag) struct Rendered(Vec<Piece>);

#[derive(Debug)]
struct Piece {
    text: String,
    is_value: bool,
}

/// What a template engine writes to. Clones share the output.
#[derive(Clone, Default)]
pub(super) struct Sink(Arc<Mutex<SinkState>>);

#[derive(Default)]
struct SinkState {
    output: Rendered,
    is_in_value: bool,
    trusted: Vec<String>,
}

impl Rendered {
    /// Without escaping.
    pub(in crate::monitoring::lag) fn plain(&self) -> String {
        self.escaped(str::to_owned)
    }

    /// With values percent-encoded, as in a form.
    pub(in crate::monitoring::lag) fn form(&self) -> String {
        self.escaped(|value| utf8_percent_encode(value, URL_COMPONENT).to_string())
    }

    /// As a URL in which no value can change the structure.
    pub(in crate::monitoring::lag) fn url(&self) -> Result<String> {
        let url = self.form();
        let is_dots = |text: &str| matches!(text, "." | "..");
        let path = url.split(['?', '#']).next().unwrap_or_default();
        // URL parsers resolve such a segment even if it is percent-encoded.
        if path.split('/').any(is_dots)
            && self.0.iter().any(|piece| piece.is_value && is_dots(&piece.text))
        {
            bail!("a name that is `.` or `..` cannot be part of a URL's path");
        }
        Ok(url)
    }

    /// With values escaped where they are inside a JSON string. Text that does not start like JSON
    /// is left alone.
    pub(in crate::monitoring::lag) fn json(&self) -> String {
        if !self.0.first().is_some_and(|first| first.text.trim_start().starts_with(['{', '[', '"']))
        {
            return self.plain();
        }
        let (mut json, mut is_in_string, mut is_after_backslash) = (String::new(), false, false);
        for piece in &self.0 {
            if piece.is_value && is_in_string {
                let quoted = serde_json::Value::from(piece.text.as_str()).to_string();
                json += &quoted[1..quoted.len() - 1];
                continue;
            }
            for c in piece.text.chars().filter(|_| !piece.is_value) {
                is_in_string ^= c == '"' && !is_after_backslash;
                is_after_backslash = c == '\\' && !is_after_backslash;
            }
            json += &piece.text;
        }
        json
    }

    pub(in crate::monitoring::lag) fn html(&self) -> String {
        self.escaped(gotmpl::html_escape)
    }

    /// Splits at the template's own line breaks.
    pub(in crate::monitoring::lag) fn lines(&self) -> Vec<Self> {
        let (mut lines, mut line) = (Vec::new(), Self::default());
        for piece in &self.0 {
            for (nth, text) in piece.text.split(|c| c == '\n' && !piece.is_value).enumerate() {
                if nth > 0 {
                    lines.push(std::mem::take(&mut line));
                }
                line.push(text, piece.is_value);
            }
        }
        lines.push(line);
        lines
    }

    /// The value of this line if the template wrote it as the mail header `name`. Control
    /// characters become spaces.
    pub(in crate::monitoring::lag) fn header(&self, name: &str) -> Option<String> {
        let (given, _) = self.0.first().filter(|first| !first.is_value)?.text.split_once(':')?;
        given.eq_ignore_ascii_case(name).then(|| {
            self.plain()[given.len() + 1..].replace(char::is_control, " ").trim().to_owned()
        })
    }

    fn escaped(&self, escape: impl Fn(&str) -> String) -> String {
        self.0
            .iter()
            .map(|piece| if piece.is_value { escape(&piece.text) } else { piece.text.clone() })
            .collect()
    }

    fn push(&mut self, text: &str, is_value: bool) {
        match self.0.last_mut() {
            Some(last) if last.is_value == is_value => last.text += text,
            _ if text.is_empty() => {}
            _ => self.0.push(Piece { text: text.to_owned(), is_value }),
        }
    }
}

impl Sink {
    /// A sink that treats these values, the operator's `extras`, like the template's own text: one
    /// may be a whole path or JSON fragment.
    pub(super) fn trusting<'a>(trusted: impl Iterator<Item = &'a str>) -> Self {
        Self(Arc::new(Mutex::new(SinkState {
            trusted: trusted.map(str::to_owned).collect(),
            ..SinkState::default()
        })))
    }

    /// Marks what `write` writes, which is `text`, as an inserted value.
    pub(super) fn value<T>(&self, text: &str, write: impl FnOnce() -> T) -> T {
        let is_trusted = self.state().trusted.iter().any(|trusted| trusted == text);
        self.state().is_in_value = !is_trusted;
        let outcome = write();
        self.state().is_in_value = false;
        outcome
    }

    pub(super) fn push(&self, text: &str) {
        let mut state = self.state();
        let is_value = state.is_in_value;
        state.output.push(text, is_value);
    }

    pub(super) fn finish(self) -> Rendered {
        std::mem::take(&mut self.state().output)
    }

    fn state(&self) -> MutexGuard<'_, SinkState> {
        self.0.lock().expect("the lock is not poisoned")
    }
}

impl io::Write for Sink {
    /// Both engines write whole strings.
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.push(&String::from_utf8_lossy(bytes));
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
