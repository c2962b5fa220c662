//! Splits JAAS text into tokens by the rules of Java's `StreamTokenizer`.

use std::iter::{Peekable, from_fn};
use std::str::CharIndices;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Dialect {
    /// A JAAS file: only double quotes, and `*` is a letter.
    File,
    /// `sasl.jaas.config`
    Property,
    /// The same, but unquoted text may have any character, and quoted text may span lines. Kafka
    /// cannot read this.
    Lenient {
        /// Whether a slash within a word belongs to it. For Java it starts a comment.
        allows_slash: bool,
    },
}

pub(super) enum Token {
    Text(String),
    Symbol(char),
    /// With the remedy.
    Invalid(&'static str),
}

type Cursor<'a> = Peekable<CharIndices<'a>>;

/// The byte offset of each token, and the tokens.
pub(super) fn split(text: &str, dialect: Dialect) -> (Vec<usize>, Vec<Token>) {
    let is_lenient = matches!(dialect, Dialect::Lenient { .. });
    let is_in_word = |c: char| match dialect {
        Dialect::Lenient { allows_slash } => {
            !c.is_whitespace() && !"=;\"'".contains(c) && (allows_slash || c != '/')
        }
        Dialect::File | Dialect::Property => {
            c.is_ascii_alphanumeric()
                || c >= '\u{a0}'
                || "_$.-".contains(c)
                || (c == '*' && dialect == Dialect::File)
        }
    };
    let (mut tokens, mut chars) = (Vec::new(), text.char_indices().peekable());
    while let Some((at, first)) = chars.next() {
        let token = match first {
            _ if first <= ' ' || (is_lenient && first.is_whitespace()) => continue,
            '/' if take(&mut chars, |c| c == '*').is_some() => {
                while chars
                    .next()
                    .is_some_and(|(_, c)| c != '*' || take(&mut chars, |c| c == '/').is_none())
                {
                }
                continue;
            }
            '/' if !is_in_word('/') || take(&mut chars, |c| c == '/').is_some() => {
                while take(&mut chars, |c| !is_line_end(c)).is_some() {}
                continue;
            }
            '\'' if dialect == Dialect::File => Token::Invalid("use double quotes"),
            '"' | '\'' => quoted(&mut chars, first, is_lenient),
            '“' | '”' | '„' | '‘' | '’' => {
                Token::Invalid("use straight quotes in place of typographic ones")
            }
            '#' if !is_lenient => Token::Invalid(
                "unexpected `#`; start a comment with `//`, and put a value in double quotes",
            ),
            '0'..='9' | '.' | '-' if !is_lenient => {
                Token::Invalid("put text that starts with a digit, `.` or `-` in double quotes")
            }
            _ if is_in_word(first) => Token::Text(
                [first].into_iter().chain(from_fn(|| take(&mut chars, is_in_word))).collect(),
            ),
            _ => Token::Symbol(first),
        };
        tokens.push((at, token));
    }
    tokens.into_iter().unzip()
}

fn quoted(chars: &mut Cursor<'_>, quote: char, spans_lines: bool) -> Token {
    let mut text = String::new();
    while let Some((_, c)) = chars.next() {
        if c == quote || (is_line_end(c) && !spans_lines) {
            return Token::Text(text);
        }
        text.extend(if c == '\\' { escaped(chars) } else { Some(c) });
    }
    Token::Invalid("a quote is not closed")
}

fn escaped(chars: &mut Cursor<'_>) -> Option<char> {
    Some(match chars.next()?.1 {
        'a' => '\x07',
        'b' => '\x08',
        'f' => '\x0c',
        'n' => '\n',
        'r' => '\r',
        't' => '\t',
        'v' => '\x0b',
        first @ '0'..='7' => {
            let more = from_fn(|| take(chars, |c| c.is_digit(8))?.to_digit(8))
                .take(if first <= '3' { 2 } else { 1 });
            char::from_u32(more.fold(first.to_digit(8)?, |code, digit| code * 8 + digit))?
        }
        other => other,
    })
}

fn take(chars: &mut Cursor<'_>, is_wanted: impl Fn(char) -> bool) -> Option<char> {
    chars.next_if(|(_, c)| is_wanted(*c)).map(|(_, c)| c)
}

fn is_line_end(c: char) -> bool {
    c == '\n' || c == '\r'
}
