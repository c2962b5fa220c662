//! Parses JAAS entries (`MODULE FLAG name="value" ...;`) and files (`SECTION { ENTRY ... };`).
//! Errors never quote the text.

use super::tokens::Token::{Invalid, Symbol, Text};
use super::tokens::{self, Dialect, Token};
use crate::config::jvm::SystemProperties;
use anyhow::{Result, anyhow, bail};
use std::collections::BTreeMap;

/// It has no `Debug`, so that it cannot be printed.
pub(super) struct Entry {
    pub(super) module: String,
    pub(super) options: BTreeMap<String, String>,
}

type Sections = BTreeMap<String, Vec<Entry>>;

/// The value of `sasl.jaas.config`.
pub(super) fn property(text: &str, dialect: Dialect) -> Result<Entry> {
    let (_, tokens) = tokens::split(text, dialect);
    let mut rest = &tokens[..];
    let entry = entry(&mut rest, &|value| Ok(value.to_owned())).map_err(|why| {
        if rest.is_empty() {
            anyhow!("{why:#}. End a continued line with `\\`, and quote a value that contains `/`")
        } else {
            why
        }
    })?;
    if rest.is_empty() { Ok(entry) } else { Err(anyhow!("expected only one entry")) }
}

/// The sections of a file, with `${name}` in values replaced. An error comes with its line number.
pub(super) fn file(
    text: &str,
    system: &SystemProperties,
) -> Result<Sections, (usize, anyhow::Error)> {
    let (offsets, tokens) = tokens::split(text, Dialect::File);
    let mut rest = &tokens[..];
    sections(&mut rest, system).map_err(|why| {
        let at = offsets.get(tokens.len() - rest.len()).or(offsets.last()).copied().unwrap_or(0);
        (text[..at].replace("\r\n", "\n").split(['\r', '\n']).count(), why)
    })
}

fn sections(rest: &mut &[Token], system: &SystemProperties) -> Result<Sections> {
    let mut sections = Sections::new();
    while !rest.is_empty() {
        let [Text(name), Symbol('{'), more @ ..] = *rest else {
            return Err(error(rest, "expected a section, such as `KafkaServer {`"));
        };
        if sections.contains_key(name) {
            bail!("an earlier section has the same name");
        }
        *rest = more;
        let mut entries = Vec::new();
        while !matches!(*rest, [] | [Symbol('}'), ..]) {
            entries.push(entry(rest, &|value| system.expand(value))?);
        }
        let [Symbol('}'), Symbol(';'), more @ ..] = *rest else {
            bail!("the section must end with `}};`");
        };
        *rest = more;
        sections.insert(name.clone(), entries);
    }
    Ok(sections)
}

fn entry(rest: &mut &[Token], expand: &dyn Fn(&str) -> Result<String>) -> Result<Entry> {
    let [Text(module), Text(flag), more @ ..] = *rest else {
        return Err(error(
            rest,
            "expected a login module, then `required`, then options, then `;`",
        ));
    };
    if !["required", "requisite", "sufficient", "optional"]
        .contains(&flag.to_ascii_lowercase().as_str())
    {
        return Err(error(rest, "expected `required` after the login module"));
    }
    *rest = more;
    let mut options = BTreeMap::new();
    loop {
        match *rest {
            [Symbol(';'), more @ ..] => {
                *rest = more;
                return Ok(Entry { module: module.clone(), options });
            }
            [Text(name), Symbol('='), Text(value), more @ ..] => {
                options.insert(name.clone(), expand(value)?);
                *rest = more;
            }
            [] | [Symbol('}'), ..] => bail!("the entry must end with `;`"),
            _ => {
                return Err(error(
                    rest,
                    &format!("option {} is not of the form name=\"value\"", options.len() + 1),
                ));
            }
        }
    }
}

/// What is wrong with one of the next tokens, or else `expected`.
fn error(rest: &[Token], expected: &str) -> anyhow::Error {
    let cause = |token: &Token| match token {
        Invalid(why) => Some(*why),
        Text(text) if text.contains('\u{a0}') => {
            Some("replace the no-break space (U+00A0) with a space")
        }
        Text(_) | Symbol(_) => None,
    };
    anyhow!("{}", rest.iter().take(3).find_map(cause).unwrap_or(expected))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn options(rest: &str) -> Result<Vec<String>> {
        let entry = property(&format!("Module {rest}"), Dialect::Property)?;
        Ok(entry.options.iter().map(|(name, value)| format!("{name}:{value}")).collect())
    }

    #[test]
    fn quotes_escapes_and_comments_are_javas() {
        let text = r#"Required a = "x;= \"y\\" /* b="1" */ c='"' user_d-e=f ; // done"#;
        assert_eq!(options(text).unwrap(), [r#"a:x;= "y\"#, "c:\"", "user_d-e:f"]);
        assert_eq!(options(r#"required a="p\101q\bz\477";"#).unwrap(), ["a:pAq\x08z'7"]);
        assert_eq!(options("required a=p//x b=q\n c=r/ d=s\r;").unwrap(), ["a:p", "c:r"]);
    }

    #[test]
    fn errors_do_not_quote_the_entry() {
        for rest in [
            " p=\"hunter2\"",
            " p=\"hunter2;",
            "hunter2;",
            " hunter2;",
            " p=“hunter2”;",
            "; hunter2",
        ] {
            assert!(
                !format!("{:#}", options(&format!("required{rest}")).unwrap_err())
                    .contains("hunter2"),
                "{rest}"
            );
        }
    }

    #[test]
    fn an_error_in_a_file_has_its_line() {
        for end in ["\n", "\r\n", "\r"] {
            let text = ["A {", "M required", "a=b", "};"].join(end);
            assert_eq!(
                file(&text, &SystemProperties::default())
                    .err()
                    .map(|(line, why)| (line, format!("{why:#}"))),
                Some((4, "the entry must end with `;`".to_owned()))
            );
        }
    }
}
