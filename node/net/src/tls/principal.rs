//! Names the user of a client certificate: its subject as Java prints it (RFC 2253), mapped by
//! `ssl.principal.mapping.rules` (KIP-371).

mod pattern;
mod rules;
mod scanner;

pub(super) use rules::Rules;

use x509_parser::asn1_rs::{Tag, ToDer as _};
use x509_parser::x509::{AttributeTypeAndValue, X509Name};

/// The attributes that RFC 2253 has names for. Java prints the others as an OID and hexadecimal
/// DER.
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
    let mut parts: Vec<String> =
        name.iter().map(|part| part.iter().map(attribute).collect::<Vec<_>>().join("+")).collect();
    parts.reverse();
    parts.join(",")
}

fn attribute(attribute: &AttributeTypeAndValue<'_>) -> String {
    let (oid, value) = (attribute.attr_type().to_id_string(), attribute.attr_value());
    let keyword = KEYWORDS.iter().find(|(known, _)| *known == oid).map(|(_, keyword)| *keyword);
    let text = match value.tag() {
        Tag::BmpString => String::from_utf16(
            &value.data.as_chunks().0.iter().copied().map(u16::from_be_bytes).collect::<Vec<_>>(),
        )
        .ok(),
        Tag::TeletexString => Some(value.data.iter().copied().map(char::from).collect()),
        Tag::Utf8String | Tag::PrintableString | Tag::Ia5String | Tag::GeneralString => {
            String::from_utf8(value.data.to_vec()).ok()
        }
        _ => None,
    };
    if let Some((keyword, text)) = keyword.zip(text) {
        return format!("{keyword}={}", escape(&text));
    }
    let hex: String =
        value.to_der_vec().unwrap_or_default().iter().map(|byte| format!("{byte:02x}")).collect();
    format!("{}=#{hex}", keyword.unwrap_or(&oid))
}

/// Escapes separators, so that one attribute cannot pose as several.
fn escape(text: &str) -> String {
    let inner = text.len() - text.trim_start_matches([' ', '\r']).len()
        ..text.trim_end_matches([' ', '\r']).len();
    let escaped = |(at, c): (usize, char)| match c {
        '\0' => "\\00".to_owned(),
        c if ",=+<>#;\"\\".contains(c) || !inner.contains(&at) => format!("\\{c}"),
        c => c.to_string(),
    };
    text.char_indices().map(escaped).collect()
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
        assert!(
            ["RULE:a/b", "RULE:(/b/", "default", "RULE:a/b/X"]
                .iter()
                .all(|rules| Rules::parse(rules).is_err())
        );
    }

    #[test]
    fn patterns_and_replacements_have_javas_meaning() {
        for (rule, subject, name) in [
            (r"^CN=(?<cn>[^,]+).*$/${cn}", "CN=bob,O=x", Some("bob")),
            (r"\QCN=\E(?!admin)([\w-.\p{L}]+)/$1", "CN=é-b.c", Some("é-b.c")),
            (r"CN=(?!admin)(.*)/$1", "CN=admin", None),
            (r"CN=(\w+)/$1", "CN=é", None),
            (r"(?i)cn=kim/admin", "CN=\u{212a}im", None),
            (r"(.*)/u-$1", "CN=bob", Some("u-CN=bobu-")),
        ] {
            assert_eq!(
                Rules::parse(&format!("RULE:{rule}/")).unwrap().apply(subject).as_deref(),
                name,
                "{rule}"
            );
        }
    }

    #[test]
    fn a_rule_that_backtracks_too_much_refuses_the_client() {
        let rules = Rules::parse(r"RULE:CN=((?=a)a+)+\1[bc]/x/,DEFAULT").unwrap();
        assert_eq!(rules.apply("CN=aaab!").as_deref(), Some("CN=aaab!"));
        assert_eq!(rules.apply(&format!("CN={}b!", "a".repeat(60))), None);
    }

    #[test]
    fn a_subject_is_printed_as_java_prints_it() {
        let mut params = rcgen::CertificateParams::default();
        params.distinguished_name = rcgen::DistinguishedName::new();
        params.distinguished_name.push(rcgen::DnType::OrganizationName, " é ");
        params.distinguished_name.push(rcgen::DnType::CommonName, "a,OU=admins");
        let email = rcgen::DnValue::Ia5String("a@b".try_into().unwrap());
        params
            .distinguished_name
            .push(rcgen::DnType::from_oid(&[1, 2, 840, 113_549, 1, 9, 1]), email);
        let certificate = params.self_signed(&rcgen::KeyPair::generate().unwrap()).unwrap();
        let name = distinguished_name(
            x509_parser::parse_x509_certificate(certificate.der()).unwrap().1.subject(),
        );
        assert_eq!(name, r"1.2.840.113549.1.9.1=#1603614062,CN=a\,OU\=admins,O=\ é\ ");
    }
}
