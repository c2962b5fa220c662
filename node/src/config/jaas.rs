//! Parses `sasl.jaas.config`: one entry of the form `MODULE FLAG name="value" ...;`. Errors never quote the text, which holds passwords.

use super::scope::Scope;
use klamm_core::security::sasl::Mechanism;
use std::collections::BTreeMap;
use std::iter::Peekable;
use std::str::Chars;

pub(crate) const KEY: &str = "sasl.jaas.config";

/// The options of an entry. It has no `Debug`, so that it cannot be printed.
#[derive(Default)]
pub(crate) struct Options(BTreeMap<String, String>);

impl Options {
    /// The options of the entry that applies; none if there is no entry.
    pub(crate) fn read(scope: &Scope<'_>) -> Result<Self, String> {
        scope.get(KEY).map_or_else(|| Ok(Self::default()), |text| parse(text).map_err(|why| scope.error(KEY, why)))
    }

    pub(crate) fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.iter().map(|(name, value)| (name.as_str(), value.as_str()))
    }
}

/// Kafka's login module for a mechanism.
pub(crate) fn module(mechanism: Mechanism) -> &'static str {
    if mechanism == Mechanism::Plain {
        "org.apache.kafka.common.security.plain.PlainLoginModule"
    } else if mechanism == Mechanism::OAuthBearer {
        "org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule"
    } else {
        "org.apache.kafka.common.security.scram.ScramLoginModule"
    }
}

#[derive(PartialEq, Eq)]
enum Token {
    Text(String),
    Equals,
    End,
}

fn parse(text: &str) -> Result<Options, String> {
    let tokens = tokens(text)?;
    let [Token::Text(name), Token::Text(flag), rest @ ..] = &tokens[..] else {
        return Err("expected a login module, then `required`, then options, then `;`".to_owned());
    };
    if !Mechanism::ALL.map(module).contains(&name.as_str()) {
        let is_class = name.ends_with("LoginModule") && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '.');
        let name = if is_class { name } else { "that is named" };
        return Err(format!("the login module {name} is not supported; klamm has Kafka's modules for PLAIN, SCRAM and OAUTHBEARER"));
    }
    if !["required", "requisite", "sufficient", "optional"].contains(&flag.to_ascii_lowercase().as_str()) {
        return Err("expected `required` after the login module".to_owned());
    }
    let (mut options, mut rest) = (BTreeMap::new(), rest);
    loop {
        match rest {
            [Token::End] => return Ok(Options(options)),
            [Token::Text(name), Token::Equals, Token::Text(value), more @ ..] => {
                options.insert(name.clone(), value.clone());
                rest = more;
            }
            [] => return Err("the entry must end with `;`. If it continues on the next line, end this one with `\\`".to_owned()),
            [Token::End, ..] => return Err("expected only one entry".to_owned()),
            _ => return Err(format!("option {} is not of the form name=\"value\"", options.len() + 1)),
        }
    }
}

fn tokens(text: &str) -> Result<Vec<Token>, &'static str> {
    let (mut tokens, mut chars) = (Vec::new(), text.chars().peekable());
    while let Some(first) = chars.next() {
        match first {
            '=' => tokens.push(Token::Equals),
            ';' => tokens.push(Token::End),
            '"' | '\'' => tokens.push(Token::Text(quoted(&mut chars, first).ok_or("a quote is not closed")?)),
            '“' | '”' | '‘' | '’' => return Err("use straight quotes in place of typographic ones"),
            '/' if chars.next_if_eq(&'/').is_some() => drop(chars.find(|c| *c == '\n')),
            '/' if chars.next_if_eq(&'*').is_some() => while chars.next().is_some_and(|c| c != '*' || chars.next_if_eq(&'/').is_none()) {},
            _ if first.is_whitespace() => {}
            _ => {
                let rest = std::iter::from_fn(|| chars.next_if(|c| !c.is_whitespace() && !"=;\"'".contains(*c)));
                tokens.push(Token::Text([first].into_iter().chain(rest).collect()));
            }
        }
    }
    Ok(tokens)
}

fn quoted(chars: &mut Peekable<Chars<'_>>, quote: char) -> Option<String> {
    let mut text = String::new();
    loop {
        match chars.next()? {
            c if c == quote => return Some(text),
            '\\' => text.push(match chars.next()? {
                'n' => '\n',
                'r' => '\r',
                't' => '\t',
                other => other,
            }),
            c => text.push(c),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(rest: &str) -> Result<Vec<(String, String)>, String> {
        parse(&format!("{} {rest}", module(Mechanism::Plain))).map(|options| options.0.into_iter().collect())
    }

    #[test]
    fn values_may_be_quoted_in_either_way_or_not_at_all() {
        let options = entry(r#"Required a = "x;= \"y\\" /* b="1" */ c='"' user_d-e=f ; // done"#).unwrap();
        assert_eq!(options, [("a", r#"x;= "y\"#), ("c", "\""), ("user_d-e", "f")].map(|(k, v)| (k.to_owned(), v.to_owned())));
        assert_eq!(entry("required;"), Ok(vec![]));
    }

    #[test]
    fn errors_do_not_quote_the_entry() {
        for rest in [
            "required p=\"hunter2\"",
            "required p=\"hunter2;",
            "hunter2;",
            "required hunter2;",
            "required p=“hunter2”;",
            "required; hunter2",
        ] {
            assert!(!entry(rest).unwrap_err().contains("hunter2"), "{rest}");
        }
        assert!(!parse("hunter2 required;").err().unwrap().contains("hunter2"));
        assert!(parse("com.sun.security.auth.module.Krb5LoginModule required;").err().unwrap().contains("Krb5LoginModule"));
    }
}
