//! The canonical form of a core state machine: its `Debug` output, without the parts that differ
//! between equivalent states.
//!
//! `derive(Debug)` visits every field, including new ones, so nothing relevant is omitted and two
//! different states are never merged. An instant is represented by its distance from now, an id (of
//! a call or a ticket) by what it refers to, and a plain counter not at all. The model classifies
//! the words of the text.

use std::collections::{HashMap, HashSet};
use std::fmt::{Debug, Write as _};
use std::hash::{BuildHasherDefault, Hasher};

/// How a value is canonicalized, chosen by the word before it: a type name (`CallId(7)`), a field
/// name (`next_call: 7`), or `(` for a tuple (`(7, …)`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Treatment {
    /// Unchanged.
    Plain,
    /// Nanoseconds on the machine's clock, converted to the distance from now.
    Instant,
    /// A field with a deadline, where it does not matter how long ago it passed.
    Due,
    /// An id for which only equality with others of its kind matters. Ids are renumbered in order
    /// of appearance.
    Name(u8),
    /// Unchanged. It also starts a scope for the ids that follow.
    Scope,
    /// An id that is meaningful only within the last scope.
    Scoped,
    /// Ignored, up to the end of the field.
    Skip,
    /// Left for the model to resolve. It appears in the form as `Word::Open`.
    Open(u8),
}

/// A piece of a form.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Word {
    /// The digest of a span of text.
    Text(u128),
    /// A value that the model resolves once it knows the whole state: its kind and its number.
    Open(u8, u64),
}

/// The canonical form of one machine.
pub(crate) type Form = Vec<Word>;

/// A 128-bit digest that is the same on every platform. States with equal digests are treated as
/// equal.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Digest(u64, u64);

impl Default for Digest {
    fn default() -> Self {
        Self(0x9e37_79b9_7f4a_7c15, 0xd1b5_4a32_d192_ed03)
    }
}

fn fold(a: u64, b: u64) -> u64 {
    // Multiply and fold, as wyhash does.
    let wide = u128::from(a) * u128::from(b);
    (wide as u64) ^ ((wide >> 64) as u64)
}

impl Digest {
    /// Hashes one word.
    pub(crate) fn word(&mut self, word: u64) {
        self.0 = fold(self.0 ^ word, 0xa076_1d64_78bd_642f) ^ self.0.rotate_left(23);
        self.1 =
            fold(self.1 ^ word.rotate_left(32), 0xe703_7ed1_a0b4_28db) ^ self.1.rotate_left(29);
    }

    /// Hashes a 128-bit value.
    pub(crate) fn wide(&mut self, value: u128) {
        self.word(value as u64);
        self.word((value >> 64) as u64);
    }

    /// Hashes bytes.
    pub(crate) fn bytes(&mut self, bytes: &[u8]) {
        let (words, rest) = bytes.as_chunks::<8>();
        words.iter().for_each(|word| self.word(u64::from_le_bytes(*word)));
        let mut last = [0; 8];
        last[..rest.len()].copy_from_slice(rest);
        self.word(u64::from_le_bytes(last) ^ ((bytes.len() as u64) << 56));
    }

    /// The final digest.
    #[must_use]
    pub(crate) fn end(self) -> u128 {
        u128::from(self.0) << 64 | u128::from(self.1)
    }
}

impl Hasher for Digest {
    fn finish(&self) -> u64 {
        self.0 ^ self.1
    }

    fn write(&mut self, bytes: &[u8]) {
        self.bytes(bytes);
    }

    fn write_u8(&mut self, n: u8) {
        self.word(u64::from(n));
    }

    fn write_u32(&mut self, n: u32) {
        self.word(u64::from(n));
    }

    fn write_u64(&mut self, n: u64) {
        self.word(n);
    }

    fn write_usize(&mut self, n: usize) {
        self.word(n as u64);
    }
}

/// The digest of one value.
pub(crate) fn digest(value: &impl std::hash::Hash) -> u128 {
    let mut digest = Digest::default();
    value.hash(&mut digest);
    digest.end()
}

/// An identity hasher, because digests are already uniformly distributed.
#[derive(Clone, Copy, Default)]
pub(super) struct IdentityHasher(u64);

impl Hasher for IdentityHasher {
    fn finish(&self) -> u64 {
        self.0
    }

    fn write(&mut self, bytes: &[u8]) {
        bytes.iter().for_each(|byte| self.0 = (self.0 << 8) | u64::from(*byte));
    }

    fn write_u128(&mut self, n: u128) {
        self.0 = n as u64;
    }
}

pub(super) type ByDigest<T> = HashMap<u128, T, BuildHasherDefault<IdentityHasher>>;
pub(super) type Digests = HashSet<u128, BuildHasherDefault<IdentityHasher>>;

/// Replaces `text` with the `Debug` output of a value.
pub(crate) fn write(value: &impl Debug, text: &mut String) {
    text.clear();
    write!(text, "{value:?}").expect("writing to a string cannot fail");
}

/// The canonical form of a value's text, at `now` on its own clock.
pub(crate) fn form(text: &str, now: u64, classify: impl Fn(&str) -> Treatment) -> Form {
    let mut scan = Scan {
        now,
        classify,
        out: Form::new(),
        digest: Digest::default(),
        dirty: false,
        scope: 0,
        names: Vec::new(),
    };
    scan.run(text.as_bytes());
    scan.out
}

struct Scan<F> {
    now: u64,
    classify: F,
    out: Form,
    digest: Digest,
    dirty: bool,
    scope: u64,
    /// The kind, scope and number of each id.
    names: Vec<(Treatment, u64, u64)>,
}

fn is_word(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || byte == b'_'
}

impl<F: Fn(&str) -> Treatment> Scan<F> {
    /// A word determines how the value after it is treated: `Name(7)`, `field: 7`. A bracket
    /// without a word starts a tuple. All other text is plain.
    fn run(&mut self, text: &[u8]) {
        // The start of the text that is not hashed yet, and the start of the value of a field that
        // holds a deadline.
        let mut from = 0;
        let mut at = 0;
        let mut due_at = usize::MAX;
        while at < text.len() {
            let delimiter_len = match text[at] {
                b'"' => {
                    at = end_of_string(text, at);
                    continue;
                }
                b'(' => 1,
                b':' if text.get(at + 1) == Some(&b' ') => 2,
                _ => {
                    at += 1;
                    continue;
                }
            };
            let begins =
                text[..at].iter().rposition(|byte| !is_word(*byte)).map_or(0, |before| before + 1);
            let treatment = match std::str::from_utf8(&text[begins..at]).expect("ASCII") {
                "" if delimiter_len == 1 => (self.classify)("("),
                "" => Treatment::Plain,
                word => (self.classify)(word),
            };
            at += delimiter_len;
            let treatment = if (treatment, begins) == (Treatment::Instant, due_at) {
                Treatment::Due
            } else {
                treatment
            };
            match treatment {
                Treatment::Plain => continue,
                Treatment::Skip => {
                    self.plain(&text[from..at]);
                    at = end_of_value(text, at);
                    from = at;
                    continue;
                }
                Treatment::Due => due_at = at,
                Treatment::Instant
                | Treatment::Name(_)
                | Treatment::Scope
                | Treatment::Scoped
                | Treatment::Open(_) => {}
            }
            let end = text[at..]
                .iter()
                .position(|byte| !is_word(*byte))
                .map_or(text.len(), |len| at + len);
            if let Some(number) =
                std::str::from_utf8(&text[at..end]).ok().and_then(|word| word.parse().ok())
            {
                self.plain(&text[from..at]);
                self.number(number, treatment);
                (from, at) = (end, end);
            }
        }
        self.plain(&text[from..]);
        self.flush();
    }

    fn number(&mut self, number: u64, treatment: Treatment) {
        match treatment {
            Treatment::Instant => self.word(number.wrapping_sub(self.now)),
            Treatment::Due => self.word(number.saturating_sub(self.now)),
            Treatment::Scope => {
                self.scope = number;
                self.word(number);
            }
            Treatment::Name(_) => self.name((treatment, 0, number)),
            Treatment::Scoped => self.name((treatment, self.scope, number)),
            Treatment::Open(kind) => {
                self.flush();
                self.out.push(Word::Open(kind, number));
            }
            Treatment::Plain | Treatment::Skip => self.word(number),
        }
    }

    fn name(&mut self, name: (Treatment, u64, u64)) {
        let at = self.names.iter().position(|known| *known == name).unwrap_or(self.names.len());
        if at == self.names.len() {
            self.names.push(name);
        }
        self.word(at as u64);
    }

    fn plain(&mut self, text: &[u8]) {
        if !text.is_empty() {
            self.digest.bytes(text);
            self.dirty = true;
        }
    }

    fn word(&mut self, word: u64) {
        self.digest.word(word);
        self.dirty = true;
    }

    fn flush(&mut self) {
        if std::mem::take(&mut self.dirty) {
            self.out.push(Word::Text(std::mem::take(&mut self.digest).end()));
        }
    }
}

/// The end of the value that starts at `at`: the comma or bracket that ends its field.
fn end_of_value(text: &[u8], mut at: usize) -> usize {
    let mut depth = 0;
    while at < text.len() {
        match text[at] {
            b'"' => {
                at = end_of_string(text, at);
                continue;
            }
            b'(' | b'[' | b'{' => depth += 1,
            b')' | b']' | b'}' if depth == 0 => return at,
            b')' | b']' | b'}' => depth -= 1,
            b',' if depth == 0 => return at,
            _ => {}
        }
        at += 1;
    }
    at
}

/// The position after the string that starts at `at`.
fn end_of_string(text: &[u8], at: usize) -> usize {
    let mut end = at + 1;
    while end < text.len() && text[end] != b'"' {
        end += if text[end] == b'\\' { 2 } else { 1 };
    }
    (end + 1).min(text.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, Clone)]
    #[expect(dead_code, reason = "seen by Debug")]
    struct Instant(u64);
    #[derive(Debug, Clone)]
    #[expect(dead_code, reason = "seen by Debug")]
    struct Call(u64);
    #[derive(Debug, Clone)]
    #[expect(dead_code, reason = "seen by Debug")]
    struct Machine {
        due: Option<Instant>,
        calls: Vec<(Call, &'static str)>,
        newest: Call,
        next: u64,
        end: u64,
    }

    fn machine() -> Machine {
        Machine {
            due: Some(Instant(120)),
            calls: vec![(Call(7), "a, }b\""), (Call(9), "c")],
            newest: Call(9),
            next: 10,
            end: 3,
        }
    }

    fn form_at(machine: &Machine, now: u64) -> Form {
        let classify = |word: &str| match word {
            "Instant" => Treatment::Instant,
            "Call" => Treatment::Name(0),
            "next" => Treatment::Skip,
            _ => Treatment::Plain,
        };
        form(&format!("{machine:?}"), now, classify)
    }

    #[test]
    fn counters_and_absolute_time_do_not_change_the_form() {
        let other = Machine {
            due: Some(Instant(220)),
            calls: vec![(Call(1), "a, }b\""), (Call(5), "c")],
            newest: Call(5),
            next: 6,
            end: 3,
        };
        assert_eq!(form_at(&machine(), 100), form_at(&other, 200));
    }

    #[test]
    fn any_other_difference_changes_the_form() {
        let first = form_at(&machine(), 100);
        assert_ne!(first, form_at(&machine(), 101), "it is due sooner");
        assert_ne!(
            first,
            form_at(&Machine { newest: Call(7), ..machine() }, 100),
            "another call is the newest"
        );
        assert_ne!(first, form_at(&Machine { end: 4, ..machine() }, 100));
        assert_ne!(first, form_at(&Machine { due: None, ..machine() }, 100));
        let swapped = vec![(Call(7), "c"), (Call(9), "a, }b\"")];
        assert_ne!(first, form_at(&Machine { calls: swapped, ..machine() }, 100));
    }

    #[test]
    fn open_values_are_left_to_the_model() {
        let form = form("(Call(7), Call(8))", 0, |word| {
            if word == "Call" { Treatment::Open(1) } else { Treatment::Plain }
        });
        let open: Vec<&Word> = form.iter().filter(|word| matches!(word, Word::Open(..))).collect();
        assert_eq!(open, [&Word::Open(1, 7), &Word::Open(1, 8)]);
    }
}
