//! Translates RE2's syntax into that of `regex_syntax`. The two differ in braces, character
//! classes, escapes, flags and repeated quantifiers.

use regex_syntax::ast::ClassAsciiKind;
use std::collections::BTreeSet;

type Parsed<T> = Result<T, &'static str>;

const REPETITIONS_MAX: u32 = 1000;
const INVALID_ESCAPE: &str = "invalid escape sequence";
/// The letters of the escapes that stand for a class.
const PERL_CLASSES: &str = "dDsSwW";

/// The expression for a parser without Unicode. Errors that both syntaxes share are left to that.
pub(super) fn translate(expression: &str) -> Parsed<String> {
    let mut translator =
        Translator { rest: expression, out: String::new(), names: BTreeSet::new() };
    let mut follows_quantifier = false;
    loop {
        let is_quantifier = translator.quantifier()?;
        if is_quantifier && follows_quantifier {
            return Err("invalid nested repetition operator");
        }
        follows_quantifier = is_quantifier;
        if translator.rest.is_empty() {
            return Ok(translator.out);
        }
        if !is_quantifier {
            translator.item()?;
        }
    }
}

struct Translator<'a> {
    rest: &'a str,
    out: String,
    /// The names of the groups so far.
    names: BTreeSet<&'a str>,
}

impl<'a> Translator<'a> {
    fn skip(&mut self, prefix: &str) -> bool {
        self.rest.strip_prefix(prefix).map(|rest| self.rest = rest).is_some()
    }

    fn take(&mut self, bytes: usize) -> &'a str {
        let (taken, rest) = self.rest.split_at(bytes);
        self.rest = rest;
        taken
    }

    /// Takes up to `most` leading bytes that are wanted. Those must be ASCII.
    fn take_while(&mut self, most: usize, is_wanted: impl Fn(&u8) -> bool) -> &'a str {
        self.take(self.rest.bytes().take(most).take_while(is_wanted).count())
    }

    /// Copies `prefix` if it is next.
    fn copy(&mut self, prefix: &str) -> bool {
        let is_next = self.skip(prefix);
        if is_next {
            self.out.push_str(prefix);
        }
        is_next
    }

    /// Copies an escape if it is next, and has one of these letters.
    fn copy_escape(&mut self, letters: &str) -> bool {
        self.rest.starts_with('\\') && letters.chars().any(|it| self.copy(&format!("\\{it}")))
    }

    /// No topic name has a character beyond ASCII, or DEL, so DEL stands for all of them.
    fn literal(&mut self, c: char) {
        if c.is_ascii_alphanumeric() {
            self.out.push(c);
        } else {
            self.out.push_str(&format!(r"\x{:02X}", u32::from(c).min(0x7f)));
        }
    }

    /// Copies a quantifier if one is next.
    fn quantifier(&mut self) -> Parsed<bool> {
        let is_next = ["*", "+", "?"].into_iter().any(|it| self.copy(it)) || self.counts()?;
        if is_next {
            self.copy("?");
        }
        Ok(is_next)
    }

    /// Copies `{n}`, `{n,}` or `{n,m}` if it is next. Any other brace is a literal.
    fn counts(&mut self) -> Parsed<bool> {
        let Some(inner) = self.rest.strip_prefix('{') else { return Ok(false) };
        let length = inner.bytes().take_while(|it| it.is_ascii_digit() || *it == b',').count();
        let (min, max) = inner[..length].split_once(',').unwrap_or((&inner[..length], ""));
        let is_count = |it: &str| !it.contains(',') && (it == "0" || !it.starts_with('0'));
        if !(inner[length..].starts_with('}') && !min.is_empty() && is_count(min) && is_count(max))
        {
            return Ok(false);
        }
        let fits = |it: &str| it.is_empty() || it.parse().is_ok_and(|n: u32| n <= REPETITIONS_MAX);
        if !(fits(min) && fits(max)) {
            return Err("a repetition count exceeds 1000");
        }
        let counts = self.take(length + 2);
        self.out.push_str(counts);
        Ok(true)
    }

    /// Translates the next item, which is not a quantifier.
    fn item(&mut self) -> Parsed<()> {
        if self.skip(r"\Q") {
            let (text, rest) = self.rest.split_once(r"\E").unwrap_or((self.rest, ""));
            text.chars().for_each(|c| self.literal(c));
            self.rest = rest;
        } else if self.copy("(?") {
            self.group()?;
        } else if self.copy("[") {
            self.class()?;
        } else if !(["(", ")", "|", ".", "^", "$"].into_iter().any(|it| self.copy(it))
            || self.copy_escape(PERL_CLASSES)
            || self.copy_escape("AbBz"))
        {
            let c = self.character()?;
            self.literal(c);
        }
        Ok(())
    }

    /// Translates the name or the flags after `(?`.
    fn group(&mut self) -> Parsed<()> {
        if self.skip("P<") || self.skip("<") {
            let name = self.take_while(usize::MAX, |it| it.is_ascii_alphanumeric() || *it == b'_');
            if name.is_empty() || !self.skip(">") || !self.names.insert(name) {
                return Err("invalid or repeated group name");
            }
            self.out.push(':');
            return Ok(());
        }
        let flags = self.take_while(usize::MAX, |it| b"imsU-".contains(it));
        self.out.push_str(flags);
        if self.copy(":") || self.copy(")") {
            Ok(())
        } else {
            Err("unsupported group syntax or flag")
        }
    }

    /// Translates the rest of a class after its `[`. Classes do not nest, and have no operators.
    fn class(&mut self) -> Parsed<()> {
        self.copy("^");
        // The first item may be a `]`.
        loop {
            if !(self.named_class()? || self.copy_escape(PERL_CLASSES)) {
                let first = self.character()?;
                self.literal(first);
                if !self.rest.starts_with("-]") && self.copy("-") {
                    let last = self.character()?;
                    if last < first {
                        return Err("invalid character class range");
                    }
                    self.literal(last);
                }
            }
            if self.copy("]") {
                return Ok(());
            }
        }
    }

    /// Copies `[:name:]` if it is next.
    fn named_class(&mut self) -> Parsed<bool> {
        let Some(inner) = self.rest.strip_prefix("[:") else { return Ok(false) };
        let name = &inner[..inner.find(':').unwrap_or(0)];
        if !inner[name.len()..].starts_with(":]") {
            return Ok(false);
        }
        ClassAsciiKind::from_name(name.strip_prefix('^').unwrap_or(name))
            .ok_or("unknown character class name")?;
        let class = self.take(name.len() + 4);
        self.out.push_str(class);
        Ok(true)
    }

    fn next_char(&mut self) -> Option<char> {
        let c = self.rest.chars().next()?;
        self.take(c.len_utf8());
        Some(c)
    }

    /// Reads one character, which may be escaped. Only in a class can there be none.
    fn character(&mut self) -> Parsed<char> {
        if self.skip("\\") {
            self.escaped().ok_or(INVALID_ESCAPE)
        } else {
            self.next_char().ok_or("unclosed character class")
        }
    }

    /// Reads the character that an escape stands for, after its backslash.
    fn escaped(&mut self) -> Option<char> {
        let code = |digits, radix| char::from_u32(u32::from_str_radix(digits, radix).ok()?);
        match self.take_while(3, |it| (b'0'..=b'7').contains(it)) {
            "" => {}
            // A backreference.
            digit if digit.len() == 1 && digit != "0" => return None,
            digits => return code(digits, 8),
        }
        match self.next_char()? {
            'x' if self.skip("{") => code(self.take_while(usize::MAX, u8::is_ascii_hexdigit), 16)
                .filter(|_| self.skip("}")),
            'x' => {
                let digits = self.take_while(2, u8::is_ascii_hexdigit);
                code(digits, 16).filter(|_| digits.len() == 2)
            }
            'a' => Some('\x07'),
            'f' => Some('\x0c'),
            'n' => Some('\n'),
            'r' => Some('\r'),
            't' => Some('\t'),
            'v' => Some('\x0b'),
            c => Some(c).filter(|c| !c.is_ascii_alphanumeric()),
        }
    }
}
