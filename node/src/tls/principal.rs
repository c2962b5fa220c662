//! Names the user of a client certificate: its subject as Java prints it (RFC 2253), mapped by `ssl.principal.mapping.rules` (KIP-371).

use klamm_core::security::sasl::NAME_BYTES_MAX;
use regex::{Captures, Regex};
use x509_parser::asn1_rs::{Tag, ToDer as _};
use x509_parser::x509::{AttributeTypeAndValue, X509Name};

/// The attributes that RFC 2253 has names for. Java prints the others as an OID and hexadecimal DER.
const KEYWORDS: [(&str, &str); 9] = [
    ("2.5.4.3", "CN"),
    ("2.5.4.6", "C"),
    ("2.5.4.7", "L"),
    ("2.5.4.8", "ST"),
    ("2.5.4.9", "STREET"),
    ("2.5.4.10", "O"),
    ("2.5.4.11", "OU"),
    ("0.9.2342.19200300.100.1.1", "UID"),
    ("0.9.2342.19200300.100.1.25", "DC"),
];

pub(super) fn distinguished_name(name: &X509Name<'_>) -> String {
    let mut parts: Vec<String> = name.iter().map(|part| part.iter().map(attribute).collect::<Vec<_>>().join("+")).collect();
    parts.reverse();
    parts.join(",")
}

fn attribute(attribute: &AttributeTypeAndValue<'_>) -> String {
    let (oid, value) = (attribute.attr_type().to_id_string(), attribute.attr_value());
    let keyword = KEYWORDS.iter().find(|(known, _)| *known == oid).map(|(_, keyword)| *keyword);
    let text = match value.tag() {
        Tag::BmpString => String::from_utf16(&value.data.as_chunks().0.iter().copied().map(u16::from_be_bytes).collect::<Vec<_>>()).ok(),
        Tag::TeletexString => Some(value.data.iter().copied().map(char::from).collect()),
        _ => attribute.as_str().ok().map(str::to_owned),
    };
    if let Some((keyword, text)) = keyword.zip(text) {
        return format!("{keyword}={}", escape(&text));
    }
    let hex: String = value.to_der_vec().unwrap_or_default().iter().map(|byte| format!("{byte:02x}")).collect();
    format!("{}=#{hex}", keyword.unwrap_or(&oid))
}

/// Escapes separators, so that one attribute cannot pose as several.
fn escape(text: &str) -> String {
    let inner = text.len() - text.trim_start_matches([' ', '\r']).len()..text.trim_end_matches([' ', '\r']).len();
    let escaped = |(at, c): (usize, char)| match c {
        '\0' => "\\00".to_owned(),
        c if ",=+<>#;\"\\".contains(c) || !inner.contains(&at) => format!("\\{c}"),
        c => c.to_string(),
    };
    text.char_indices().map(escaped).collect()
}

#[derive(Debug)]
pub(super) struct Rules(Vec<Rule>);

#[derive(Debug)]
enum Rule {
    Default,
    Replace { whole: Regex, pattern: Regex, replacement: String, case: Option<char> },
}

impl Rules {
    /// Parses `RULE:pattern/replacement/[LU]` and `DEFAULT`, separated by commas.
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let syntax = Regex::new(r"^\s*(?:DEFAULT|RULE:((?:\\.|[^\\/])*)/((?:\\.|[^\\/])*)/([LU])?)\s*(?:,|$)").expect("it is valid");
        let (mut rules, mut rest) = (Vec::new(), text);
        while !rest.trim().is_empty() {
            let number = rules.len() + 1;
            let parts =
                syntax.captures(rest).ok_or_else(|| format!("rule {number} is neither DEFAULT nor RULE:pattern/replacement/[LU]"))?;
            rest = &rest[parts[0].len()..];
            let Some(pattern) = parts.get(1).map(|pattern| pattern.as_str()) else {
                rules.push(Rule::Default);
                continue;
            };
            let compile = |pattern: &str| {
                Regex::new(pattern).map_err(|_| format!("the pattern of rule {number} is invalid, or uses lookaround or backreferences"))
            };
            let (replacement, case) = (parts[2].to_owned(), parts.get(3).and_then(|case| case.as_str().chars().next()));
            rules.push(Rule::Replace { pattern: compile(pattern)?, whole: compile(&format!("^(?:{pattern})$"))?, replacement, case });
        }
        Ok(Self(rules))
    }

    /// The user name from the first rule that matches.
    pub(super) fn apply(&self, subject: &str) -> Option<String> {
        let name = self.0.iter().find_map(|rule| match rule {
            Rule::Default => Some(subject.to_owned()),
            Rule::Replace { whole, pattern, replacement, case } => whole.is_match(subject).then(|| {
                let name = pattern.replace_all(subject, |groups: &Captures<'_>| expand(replacement, groups));
                case.map_or_else(|| name.to_string(), |case| if case == 'L' { name.to_lowercase() } else { name.to_uppercase() })
            }),
        });
        name.filter(|name| name.len() <= NAME_BYTES_MAX)
    }
}

/// Java's syntax: `$1` is a group even if letters follow, and a backslash escapes the next character.
fn expand(replacement: &str, groups: &Captures<'_>) -> String {
    let (mut name, mut chars) = (String::new(), replacement.chars().peekable());
    while let Some(c) = chars.next() {
        let group = chars.peek().and_then(|next| next.to_digit(10)).map(|group| group as usize).filter(|group| *group < groups.len());
        match (c, group) {
            ('\\', _) => name.extend(chars.next()),
            ('$', Some(group)) => {
                chars.next();
                name.push_str(groups.get(group).map_or("", |text| text.as_str()));
            }
            _ => name.push(c),
        }
    }
    name
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_matching_rule_names_the_user() {
        let rules = r"RULE:^CN=(.*?),OU=Services.*$/$1/, RULE:^CN=(.*?),OU=(.*?),O=a\/b$/$1x@$2\/$7/L,RULE:^.*[Cc][Nn]=([a-z]+)$/$1/U";
        let apply = |rules: &str, subject| Rules::parse(rules).unwrap().apply(subject);
        assert_eq!(apply(rules, "CN=App,OU=Services,O=x").as_deref(), Some("App"));
        assert_eq!(apply(rules, "CN=Ann,OU=Ops,O=a/b").as_deref(), Some("annx@ops/$7"));
        assert_eq!(apply(rules, "O=x,CN=bob").as_deref(), Some("BOB"));
        assert_eq!(apply(rules, "O=x"), None);
        assert_eq!(apply(&format!("{rules},DEFAULT"), "O=x").as_deref(), Some("O=x"));
        assert!(["RULE:a/b", "RULE:(/b/", "default", "RULE:a/b/X"].iter().all(|rules| Rules::parse(rules).is_err()));
    }

    #[test]
    fn a_subject_is_printed_as_java_prints_it() {
        let mut params = rcgen::CertificateParams::default();
        params.distinguished_name = rcgen::DistinguishedName::new();
        params.distinguished_name.push(rcgen::DnType::OrganizationName, " é ");
        params.distinguished_name.push(rcgen::DnType::CommonName, "a,OU=admins");
        let email = rcgen::DnValue::Ia5String("a@b".try_into().unwrap());
        params.distinguished_name.push(rcgen::DnType::from_oid(&[1, 2, 840, 113_549, 1, 9, 1]), email);
        let certificate = params.self_signed(&rcgen::KeyPair::generate().unwrap()).unwrap();
        let name = distinguished_name(x509_parser::parse_x509_certificate(certificate.der()).unwrap().1.subject());
        assert_eq!(name, r"1.2.840.113549.1.9.1=#1603614062,CN=a\,OU\=admins,O=\ é\ ");
    }
}
