//! Reads the escapes, character classes and quantifiers of a Java regular expression. Classes are
//! returned in the `regex` crate's syntax.

/// How deeply groups and classes may be nested.
const DEPTH_MAX: usize = 24;
const INVALID_ESCAPE: &str = "an escape is invalid or not supported";
const CATEGORIES: &str = "L Lu Ll Lt Lm Lo M Mn Mc Me N Nd Nl No P Pc Pd Ps Pe Pi Pf Po S Sm Sc \
                          Sk So Z Zs Zl Zp Cc Cf Co";
const POSIX_CLASSES: &str =
    "Lower Upper ASCII Alpha Digit Alnum Punct Graph Print Blank Cntrl XDigit Space";

pub(super) enum Item {
    Char(char),
    Class(String),
}

pub(super) struct Scanner<'a> {
    rest: &'a str,
    depth: usize,
}

impl<'a> Scanner<'a> {
    /// Replaces `\Q...\E` by an escape for each character.
    pub(super) fn unquote(mut rest: &str) -> String {
        let mut text = String::new();
        while let Some((before, after)) = rest.split_once('\\') {
            text.push_str(before);
            if let Some(after) = after.strip_prefix('Q') {
                let quoted;
                (quoted, rest) = after.split_once(r"\E").unwrap_or((after, ""));
                text.extend(quoted.chars().map(code));
            } else {
                let escaped;
                (escaped, rest) = after.split_at(after.chars().next().map_or(0, char::len_utf8));
                text.extend(["\\", escaped]);
            }
        }
        text + rest
    }

    pub(super) fn new(text: &'a str) -> Self {
        Self { rest: text, depth: 0 }
    }

    pub(super) fn peek(&self) -> Option<char> {
        self.rest.chars().next()
    }

    pub(super) fn next(&mut self) -> Result<char, &'static str> {
        let c = self.peek().ok_or("a group, class or escape is not closed")?;
        self.rest = &self.rest[c.len_utf8()..];
        Ok(c)
    }

    pub(super) fn eat(&mut self, text: &str) -> bool {
        self.rest.strip_prefix(text).map(|rest| self.rest = rest).is_some()
    }

    pub(super) fn enter(&mut self) -> Result<(), &'static str> {
        self.depth += 1;
        if self.depth > DEPTH_MAX { Err("it is nested too deeply") } else { Ok(()) }
    }

    /// Consumes the closing bracket.
    pub(super) fn leave(&mut self) -> Result<(), &'static str> {
        self.depth -= 1;
        self.next().map(drop)
    }

    /// The name of a group, up to `>`.
    pub(super) fn name(&mut self) -> Result<&'a str, &'static str> {
        let is_name = |name: &&str| {
            name.starts_with(|c: char| c.is_ascii_alphabetic())
                && name.chars().all(|c| c.is_ascii_alphanumeric())
        };
        self.until('>')
            .filter(is_name)
            .ok_or("the name of a group must be a letter followed by letters and digits")
    }

    /// The least and the most repetitions.
    pub(super) fn quantifier(&mut self) -> Result<Option<(u32, Option<u32>)>, &'static str> {
        if !self.eat("{") {
            return Ok([("?", (0, Some(1))), ("*", (0, None)), ("+", (1, None))]
                .into_iter()
                .find(|it| self.eat(it.0))
                .map(|it| it.1));
        }
        let counts = self.until('}').and_then(|text| {
            let (min, max) = text.split_once(',').unwrap_or((text, text));
            let min = number(min, 10)?;
            Some((
                min,
                if max.is_empty() {
                    None
                } else {
                    Some(number(max, 10).filter(|max| *max >= min)?)
                },
            ))
        });
        counts.map(Some).ok_or("expected {n}, {n,} or {n,m}")
    }

    /// The class after a `[`, in brackets.
    pub(super) fn class(&mut self, ignores_case: bool) -> Result<String, &'static str> {
        self.enter()?;
        let negation = if self.eat("^") { "^" } else { "" };
        let mut members = String::new();
        while members.is_empty() || self.peek() != Some(']') {
            if self.eat("&&") {
                // Java's versions disagree about the other forms.
                const FORM: &str = "an intersection must have the form [a-z&&[^b]]";
                if members.is_empty() || !self.eat("[") {
                    return Err(FORM);
                }
                members = format!("[{members}]&&{}", self.class(ignores_case)?);
                self.peek().filter(|next| *next == ']').ok_or(FORM)?;
                continue;
            }
            members += &match self.member(ignores_case)? {
                Item::Class(class) => class,
                Item::Char(c)
                    if ["-]", "-["].iter().any(|end| self.rest.starts_with(end))
                        || !self.eat("-") =>
                {
                    range(c, c, ignores_case)
                }
                Item::Char(first) => match self.member(ignores_case)? {
                    Item::Char(last) if first <= last => range(first, last, ignores_case),
                    Item::Char(_) | Item::Class(_) => {
                        return Err("a range of characters is invalid");
                    }
                },
            };
        }
        self.leave()?;
        Ok(format!("[{negation}{members}]"))
    }

    fn member(&mut self, ignores_case: bool) -> Result<Item, &'static str> {
        match self.next()? {
            '[' => self.class(ignores_case).map(Item::Class),
            // Java reads this as a single character, unlike any other `\v`.
            '\\' if self.rest.starts_with("v-") => Err(INVALID_ESCAPE),
            '\\' => self.next().and_then(|c| self.escape(c, ignores_case)),
            c => Ok(Item::Char(c)),
        }
    }

    /// The escape that starts with a backslash and `c`.
    pub(super) fn escape(&mut self, c: char, ignores_case: bool) -> Result<Item, &'static str> {
        let members = match c.to_ascii_lowercase() {
            'd' => "0-9",
            'h' => r"\t\x{20}\x{a0}\x{1680}\x{180e}\x{2000}-\x{200a}\x{202f}\x{205f}\x{3000}",
            's' => r"\t-\r\x{20}",
            'v' => r"\n-\r\x{85}\x{2028}\x{2029}",
            'w' => "0-9A-Za-z_",
            'p' => &self.property(ignores_case).ok_or(
                "a \\p class is not supported; use a general category, a script or a POSIX class",
            )?,
            _ => return self.character(c).map(Item::Char).ok_or(INVALID_ESCAPE),
        };
        Ok(Item::Class(format!("[{}{members}]", if c.is_ascii_uppercase() { "^" } else { "" })))
    }

    fn character(&mut self, c: char) -> Option<char> {
        char::from_u32(match c {
            'a' => 0x07,
            'e' => 0x1b,
            'f' => 0x0c,
            'n' => 0x0a,
            'r' => 0x0d,
            't' => 0x09,
            'x' if self.eat("{") => number(self.until('}')?, 16)?,
            'x' => number(self.take(2)?, 16)?,
            'u' => number(self.take(4)?, 16)?,
            '0' => {
                let digits = self
                    .rest
                    .chars()
                    .take(if self.peek()? <= '3' { 3 } else { 2 })
                    .take_while(|c| c.is_digit(8))
                    .count();
                number(self.take(digits)?, 8)?
            }
            _ if c.is_ascii_alphanumeric() => return None,
            _ => c.into(),
        })
    }

    fn property(&mut self, ignores_case: bool) -> Option<String> {
        let name = if self.eat("{") { self.until('}') } else { self.take(1) }?;
        let (is_in, bare) = (
            |list: &str, name| list.split(' ').any(|listed| listed == name),
            name.strip_prefix("Is").unwrap_or(name),
        );
        if is_in(POSIX_CLASSES, name) {
            Some(format!(
                "[:{}:]",
                if ignores_case && is_in("Lower Upper", name) { "Alpha" } else { name }
                    .to_ascii_lowercase()
            ))
        } else if is_in(CATEGORIES, bare) {
            Some(format!(
                r"\p{{gc={}}}",
                if ignores_case && is_in("Lu Ll Lt", bare) { "LC" } else { bare }
            ))
        } else {
            (bare != name && bare.chars().all(|c| c.is_ascii_alphabetic()))
                .then(|| format!(r"\p{{sc={bare}}}"))
        }
    }

    fn until(&mut self, end: char) -> Option<&'a str> {
        let text;
        (text, self.rest) = self.rest.split_once(end)?;
        Some(text)
    }

    fn take(&mut self, bytes: usize) -> Option<&'a str> {
        let text;
        (text, self.rest) = self.rest.split_at_checked(bytes)?;
        Some(text)
    }
}

/// The members of a class for these characters. Java ignores the case of ASCII letters only.
pub(super) fn range(first: char, last: char, ignores_case: bool) -> String {
    let letters = (first..=last.min('z')).filter(|c| ignores_case && c.is_ascii_alphabetic());
    let cases: String =
        letters.flat_map(|c| [c.to_ascii_lowercase(), c.to_ascii_uppercase()]).collect();
    format!("{}-{}{cases}", code(first), code(last))
}

fn code(c: char) -> String {
    format!(r"\x{{{:x}}}", u32::from(c))
}

/// Without a sign, and within Java's `int`.
fn number(digits: &str, radix: u32) -> Option<u32> {
    i32::from_str_radix(digits, radix)
        .ok()
        .filter(|_| !digits.starts_with(['+', '-']))
        .map(i32::unsigned_abs)
}
