//! `ssl.principal.mapping.rules` (KIP-371). Source: Kafka's `SslPrincipalMapper` and Java's
//! `Matcher`.

use super::pattern::Pattern;
use anyhow::{Context as _, Result, anyhow};
use klamm_metadata::security::sasl::NAME_BYTES_MAX;
use regex::Regex;
use std::sync::LazyLock;

static SYNTAX: LazyLock<Regex> = LazyLock::new(|| {
    Regex::new(r"^(?:DEFAULT|RULE:((?:\\.|[^\\/])*)/((?:\\.|[^\\/])*)/([LU])?)[\t-\r ]*(?:,|$)")
        .expect("it is valid")
});

#[derive(Debug)]
pub(crate) struct Rules(Vec<Rule>);

#[derive(Debug)]
enum Rule {
    Default,
    Replace { pattern: Box<Pattern>, replacement: Vec<Piece>, case: Option<char> },
}

#[derive(Debug)]
enum Piece {
    Char(char),
    Group(usize),
}

impl Rules {
    /// Parses `RULE:pattern/replacement/[LU]` and `DEFAULT`, separated by commas.
    pub(crate) fn parse(text: &str) -> Result<Self> {
        let (mut rules, mut rest) = (Vec::new(), text);
        loop {
            rest = rest.trim_start_matches(|c: char| c == ',' || c.is_ascii_whitespace());
            if rest.is_empty() {
                return Ok(Self(rules));
            }
            let number = rules.len() + 1;
            let parts = SYNTAX.captures(rest).with_context(|| {
                format!("rule {number} is neither DEFAULT nor RULE:pattern/replacement/[LU]")
            })?;
            rest = &rest[parts[0].len()..];
            let Some(pattern) = parts.get(1) else {
                rules.push(Rule::Default);
                continue;
            };
            let pattern = Box::new(
                Pattern::compile(pattern.as_str())
                    .map_err(|why| anyhow!("the pattern of rule {number}: {why}"))?,
            );
            let replacement = replacement(&parts[2], pattern.names()).with_context(|| {
                format!(
                    "the replacement of rule {number} has a `$` that names no group; escape a \
                     literal one"
                )
            })?;
            rules.push(Rule::Replace {
                pattern,
                replacement,
                case: parts.get(3).and_then(|case| case.as_str().chars().next()),
            });
        }
    }

    /// The user name from the first rule that matches. A rule that cannot be evaluated refuses the
    /// client: the next one might give it another name than Kafka does.
    pub(crate) fn apply(&self, subject: &str) -> Option<String> {
        if subject.len() > NAME_BYTES_MAX {
            return None;
        }
        for rule in &self.0 {
            let Rule::Replace { pattern, replacement, case } = rule else {
                return Some(subject.to_owned());
            };
            if !pattern.matches(subject)? {
                continue;
            }
            let name = pattern.replace_all(subject, |groups, name| {
                for piece in replacement {
                    match *piece {
                        Piece::Char(c) => name.push(c),
                        Piece::Group(group) => {
                            name.extend(groups.get(group).map(|text| text.as_str()))
                        }
                    }
                }
            })?;
            let name = case
                .map(|case| if case == 'L' { name.to_lowercase() } else { name.to_uppercase() })
                .unwrap_or(name);
            return (name.len() <= NAME_BYTES_MAX).then_some(name);
        }
        None
    }
}

/// `$12` is the longest number that names a group, `${name}` is a named group, and a backslash
/// escapes the next character.
fn replacement(text: &str, names: &[String]) -> Option<Vec<Piece>> {
    let digit = |c: &char| c.to_digit(10).map(|digit| digit as usize);
    let mut chars: Vec<char> = text.chars().collect();
    // Kafka escapes a `$` before a number that is too large. It gets that right only once in a
    // replacement.
    let is_too_large = |at: &usize| {
        !names.is_empty()
            && chars[*at] == '$'
            && chars.get(at + 1).and_then(digit) > Some(names.len())
    };
    match (0..chars.len()).filter(is_too_large).collect::<Vec<_>>()[..] {
        [] => {}
        [at] => chars.insert(at, '\\'),
        _ => return None,
    }
    let (mut pieces, mut chars) = (Vec::new(), chars.into_iter().peekable());
    while let Some(c) = chars.next() {
        pieces.push(match c {
            '\\' => Piece::Char(chars.next()?),
            '$' if chars.next_if_eq(&'{').is_some() => {
                let name: String =
                    std::iter::from_fn(|| chars.next_if(char::is_ascii_alphanumeric)).collect();
                chars.next().filter(|end| *end == '}' && !name.is_empty())?;
                Piece::Group(names.iter().position(|known| *known == name)? + 1)
            }
            '$' => {
                let mut group = digit(&chars.next()?).filter(|group| *group <= names.len())?;
                while let Some(longer) = chars
                    .peek()
                    .and_then(digit)
                    .map(|digit| group * 10 + digit)
                    .filter(|it| *it <= names.len())
                {
                    chars.next();
                    group = longer;
                }
                Piece::Group(group)
            }
            _ => Piece::Char(c),
        });
    }
    Some(pieces)
}
