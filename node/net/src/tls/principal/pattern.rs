//! Compiles a regular expression of Java for `fancy-regex`. Every character, class and anchor is
//! written out with Java's meaning, so no default of that library applies. A construct that cannot
//! be given the same meaning is an error.

use super::scanner::{Item, Scanner, range};
use fancy_regex::{Captures, Regex, RegexBuilder};

/// The backtracking steps that one search may take.
const BACKTRACKS_MAX: usize = 200_000;
const LINE_ENDS: &str = r"\n\r\x{85}\x{2028}\x{2029}";
const NOT_WITHIN_CRLF: &str = r"(?!(?<=\r)\n)";
const WORD: &str = "[0-9A-Za-z_]";
const KEPT_CAPTURE: &str = "a capturing group in a lookaround, an atomic group or a repeated \
                            group is not supported here; use (?:...)";

#[derive(Debug)]
pub(super) struct Pattern {
    whole: Regex,
    part: Regex,
    /// The name of each group from 1 on; empty if it has none.
    names: Vec<String>,
    /// For text beyond this character, Java's result depends on its version or on UTF-16.
    char_max: char,
}

impl Pattern {
    pub(super) fn compile(java: &str) -> Result<Self, &'static str> {
        let text = Scanner::unquote(java);
        let mut parser = Parser {
            scanner: Scanner::new(&text),
            names: Vec::new(),
            closed: Vec::new(),
            char_max: char::MAX,
        };
        let text = parser.alternatives(Flags::default())?.text;
        if parser.scanner.peek().is_some() {
            return Err("a `)` has no `(`");
        }
        let build = |text: &str| {
            let built =
                RegexBuilder::new(text).backtrack_limit(BACKTRACKS_MAX).optimize(false).build();
            built.map_err(|_| {
                "it is too large, or has an unsupported lookbehind, repetition or Unicode property"
            })
        };
        let (whole, part) = (build(&format!(r"\A(?:{text})\z"))?, build(&text)?);
        Ok(Self { whole, part, names: parser.names, char_max: parser.char_max })
    }

    pub(super) fn names(&self) -> &[String] {
        &self.names
    }

    /// Whether all of `text` matches. `None` if that cannot be decided.
    pub(super) fn matches(&self, text: &str) -> Option<bool> {
        self.whole.is_match(text).ok().filter(|_| text.chars().all(|c| c <= self.char_max))
    }

    /// Java's `replaceAll`, which also finds an empty match directly after another match.
    pub(super) fn replace_all(
        &self,
        text: &str,
        replace: impl Fn(&Captures<'_, str>, &mut String),
    ) -> Option<String> {
        let (mut replaced, mut copied, mut from) = (String::new(), 0, 0);
        while let Some(groups) = self.part.captures_from_pos(text, from).ok()? {
            let found = groups.get(0)?.range();
            replaced.push_str(&text[copied..found.start]);
            replace(&groups, &mut replaced);
            (copied, from) = (found.end, found.end);
            match text[from..].chars().next() {
                _ if !found.is_empty() => {}
                // Java would continue between its two surrogates.
                Some(next) if next.len_utf16() > 1 => return None,
                Some(next) => from += next.len_utf8(),
                None => break,
            }
        }
        Some(replaced + &text[copied..])
    }
}

#[derive(Clone, Copy, Default)]
struct Flags {
    ignores_case: bool,
    is_multiline: bool,
    dot_is_all: bool,
}

/// A translated part of the expression.
#[derive(Default)]
struct Part {
    text: String,
    /// Every match has at least one character.
    consumes: bool,
    /// It has alternatives or a repetition.
    varies: bool,
    /// Java finds no maximum length for it, so it cannot be in a lookbehind.
    is_unbounded: bool,
    /// It has a group that Java does not reset when it backtracks past it. That shows if the match
    /// can succeed without this part.
    keeps_capture: bool,
    /// It can match without setting one of its groups.
    skips_capture: bool,
}

impl Part {
    fn class(members: &str) -> Self {
        Self { text: format!("[{members}]"), consumes: true, ..Self::default() }
    }

    fn assertion(text: &str) -> Self {
        Self { text: format!("(?:{text})"), ..Self::default() }
    }
}

struct Parser<'a> {
    scanner: Scanner<'a>,
    names: Vec<String>,
    /// The numbers of the groups that have ended.
    closed: Vec<usize>,
    char_max: char,
}

impl Parser<'_> {
    /// Reads up to a `)` or the end.
    fn alternatives(&mut self, mut flags: Flags) -> Result<Part, &'static str> {
        let (mut all, mut consumes, mut has_choice) =
            (Part { consumes: true, ..Part::default() }, false, false);
        let groups_outside = self.names.len();
        while self.scanner.peek().is_some_and(|c| c != ')') {
            if self.scanner.eat("|") {
                all.text.push('|');
                (all.consumes, consumes, has_choice) = (all.consumes && consumes, false, true);
                continue;
            }
            let groups_before = self.names.len();
            let Some(atom) = self.atom(&mut flags)? else { continue };
            let part = self.repeat(atom, self.names.len() - groups_before)?;
            all.text.push_str(&part.text);
            consumes |= part.consumes;
            all.varies |= part.varies;
            all.is_unbounded |= part.is_unbounded;
            all.keeps_capture |= part.keeps_capture;
            all.skips_capture |= part.skips_capture;
        }
        all.skips_capture |= has_choice && self.names.len() > groups_outside;
        if has_choice && all.keeps_capture {
            return Err(KEPT_CAPTURE);
        }
        Ok(Part { consumes: all.consumes && consumes, varies: all.varies || has_choice, ..all })
    }

    /// Applies the quantifier after `atom`, if there is one. `groups` counts the capturing groups
    /// of the atom.
    fn repeat(&mut self, atom: Part, groups: usize) -> Result<Part, &'static str> {
        let Some((min, max)) = self.scanner.quantifier()? else { return Ok(atom) };
        let is_lazy = self.scanner.eat("?");
        let is_possessive = !is_lazy && self.scanner.eat("+");
        let (is_optional, is_group) = ((min, max) == (0, Some(1)), atom.text.starts_with('('));
        if max == Some(0) || (!is_optional && !atom.consumes) {
            return Err("repeating what may be empty is not supported");
        }
        // Java matches each round of a fixed length on its own.
        let is_atomic = is_possessive || (!is_optional && !atom.varies);
        let inner_groups =
            groups - usize::from(is_group && !atom.text.starts_with("(?") && !is_possessive);
        if atom.keeps_capture || (is_atomic && inner_groups > 0) {
            return Err(KEPT_CAPTURE);
        }
        let count = format!(
            "{{{min},{}}}{}",
            max.map(|max| max.to_string()).unwrap_or_default(),
            if is_lazy { "?" } else { "" }
        );
        Ok(Part {
            text: if is_possessive {
                format!("(?>(?>{}){count})", atom.text)
            } else {
                atom.text + &count
            },
            consumes: atom.consumes && min > 0,
            varies: atom.varies || max != Some(min),
            is_unbounded: atom.is_unbounded || max.is_none() || (is_group && !is_optional),
            keeps_capture: is_atomic && groups > 0,
            skips_capture: atom.skips_capture || (min == 0 && groups > 0),
        })
    }

    /// `None` after `(?flags)`.
    fn atom(&mut self, flags: &mut Flags) -> Result<Option<Part>, &'static str> {
        Ok(Some(match self.scanner.next()? {
            '(' => return self.group(flags),
            '[' => Part::class(&self.scanner.class(flags.ignores_case)?),
            '.' if flags.dot_is_all => Part::class(&range('\0', char::MAX, false)),
            '.' => Part::class(&format!("^{LINE_ENDS}")),
            '^' if flags.is_multiline => {
                Part::assertion(&format!(r"(?<![^{LINE_ENDS}]){NOT_WITHIN_CRLF}(?!\z)"))
            }
            '$' if flags.is_multiline => {
                Part::assertion(&format!("(?![^{LINE_ENDS}]){NOT_WITHIN_CRLF}"))
            }
            '^' => Part::assertion(r"\A"),
            '$' => end_of_last_line(),
            '*' | '+' | '?' | '{' => return Err("a quantifier has nothing to repeat"),
            '\\' => self.escape(*flags)?,
            c => Part::class(&range(c, c, flags.ignores_case)),
        }))
    }

    fn escape(&mut self, flags: Flags) -> Result<Part, &'static str> {
        Ok(match self.scanner.next()? {
            c @ ('A' | 'z') => Part::assertion(&format!(r"\{c}")),
            'Z' => end_of_last_line(),
            c @ ('b' | 'B') => {
                self.char_max = '\x7f';
                let (after_word, after_other) = if c == 'b' { ('!', '=') } else { ('=', '!') };
                Part::assertion(&format!(
                    "(?<={WORD})(?{after_word}{WORD})|(?<!{WORD})(?{after_other}{WORD})"
                ))
            }
            'k' if self.scanner.eat("<") => {
                let name = self.scanner.name()?;
                self.reference(
                    self.names.iter().position(|known| known == name).map(|at| at + 1),
                    flags,
                )?
            }
            c @ '1'..='9' if self.names.len() < 10 => {
                self.reference(c.to_digit(10).map(|number| number as usize), flags)?
            }
            c => match self.scanner.escape(c, flags.ignores_case)? {
                Item::Char(c) => Part::class(&range(c, c, flags.ignores_case)),
                Item::Class(class) => Part::class(&class),
            },
        })
    }

    fn reference(&self, group: Option<usize>, flags: Flags) -> Result<Part, &'static str> {
        let group = group.filter(|group| self.closed.contains(group) && !flags.ignores_case);
        let group = group.ok_or("a backreference must follow its group, and cannot ignore case")?;
        Ok(Part { is_unbounded: true, ..Part::assertion(&format!(r"\{group}")) })
    }

    fn group(&mut self, outer: &mut Flags) -> Result<Option<Part>, &'static str> {
        let (mut flags, groups_before) = (*outer, self.names.len());
        let kind = if let Some(kind) =
            ["?=", "?!", "?<=", "?<!", "?>"].into_iter().find(|kind| self.scanner.eat(kind))
        {
            kind
        } else if self.scanner.eat("?<") {
            let name = self.scanner.name()?.to_owned();
            if self.names.contains(&name) {
                return Err("two groups have the same name");
            }
            self.names.push(name);
            ""
        } else if !self.scanner.eat("?") {
            self.names.push(String::new());
            ""
        } else if self.flags(&mut flags)? == ':' {
            "?:"
        } else {
            *outer = flags;
            return Ok(None);
        };
        self.scanner.enter()?;
        let mut part = self.alternatives(flags)?;
        self.scanner.leave()?;
        let has_groups = self.names.len() > groups_before;
        match kind {
            "" => self.closed.push(groups_before + 1),
            "?=" | "?>" if part.skips_capture => return Err(KEPT_CAPTURE),
            "?=" | "?>" => part.keeps_capture |= has_groups,
            "?!" | "?<=" | "?<!" if has_groups => return Err(KEPT_CAPTURE),
            "?<=" | "?<!" if part.is_unbounded => {
                return Err("a lookbehind must have a maximum length, and no repeated group");
            }
            "?<=" | "?<!" => self.char_max = self.char_max.min('\u{ffff}'),
            _ => {}
        }
        let is_lookaround = kind.ends_with(['=', '!']);
        let (consumes, varies) = (part.consumes && !is_lookaround, part.varies && !is_lookaround);
        Ok(Some(Part { text: format!("({kind}{})", part.text), consumes, varies, ..part }))
    }

    /// Returns the `:` or `)` that ends the flags.
    fn flags(&mut self, flags: &mut Flags) -> Result<char, &'static str> {
        let mut is_on = true;
        loop {
            match self.scanner.next()? {
                'i' => flags.ignores_case = is_on,
                'm' => flags.is_multiline = is_on,
                's' => flags.dot_is_all = is_on,
                '-' if is_on => is_on = false,
                end @ (':' | ')') => return Ok(end),
                _ => return Err("only the flags i, m and s are supported"),
            }
        }
    }
}

fn end_of_last_line() -> Part {
    Part::assertion(&format!(r"(?=(?:\r\n|[{LINE_ENDS}])?\z){NOT_WITHIN_CRLF}"))
}
