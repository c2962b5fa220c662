//! Hashes passwords for SCRAM, and parses `klamm format --add-scram`. Errors never quote the
//! argument.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use klamm_metadata::security::Secret;
use klamm_metadata::security::sasl::NAME_BYTES_MAX;
use klamm_metadata::security::scram::{Credential, ITERATIONS, Scram};
use klamm_protocol::collections::SortedMap;
use klamm_protocol::wire::records::metadata::MetadataRecord;

/// Kafka's default.
pub(super) const ITERATIONS_DEFAULT: i32 = 4096;

/// From the operating system.
pub(super) fn random_bytes() -> [u8; 24] {
    let mut bytes = [0; 24];
    getrandom::fill(&mut bytes).expect("the system gives random bytes");
    bytes
}

pub(super) fn mechanism(name: &str) -> Result<Scram, &'static str> {
    Scram::ALL
        .into_iter()
        .find(|scram| scram.name().eq_ignore_ascii_case(name.trim()))
        .ok_or("expected SCRAM-SHA-256 or SCRAM-SHA-512")
}

/// Parses `MECHANISM=[name=NAME,password=PASSWORD]`, with Kafka's optional `iterations`, `salt` and
/// `saltedpassword`.
pub(super) fn parse(text: &str) -> Result<MetadataRecord, &'static str> {
    const FORM: &str = "expected MECHANISM=[name=NAME,password=PASSWORD], with double quotes \
                        around a value that has a comma";
    let (name, list) = text.split_once('=').ok_or(FORM)?;
    let (scram, mut rest) = (
        mechanism(name)?,
        list.trim().strip_prefix('[').and_then(|list| list.strip_suffix(']')).ok_or(FORM)?,
    );
    let mut fields = SortedMap::new();
    while !rest.is_empty() {
        let (key, after) = rest.split_once('=').ok_or(FORM)?;
        let quoted = after.strip_prefix('"').and_then(|quoted| {
            quoted.split_once("\",").or(quoted.strip_suffix('"').map(|last| (last, "")))
        });
        let (value, after) = quoted.or(after.split_once(',')).unwrap_or((after, ""));
        fields.insert(key.trim(), value);
        rest = after;
    }
    let mut bytes = |key| {
        fields
            .remove(key)
            .map(|text| STANDARD.decode(text))
            .transpose()
            .map_err(|_| "salt and saltedpassword must be base64")
    };
    let (salt, salted) = (bytes("salt")?, bytes("saltedpassword")?);
    let user = fields
        .remove("name")
        .filter(|name| (1..=NAME_BYTES_MAX).contains(&name.len()))
        .ok_or(FORM)?;
    let iterations =
        fields.remove("iterations").map_or(Some(ITERATIONS_DEFAULT), |count| count.parse().ok());
    let iterations = iterations
        .filter(|count| ITERATIONS.contains(count))
        .ok_or("iterations must be from 4096 to 16384")?;
    let (salt, salted) =
        match (fields.remove("password").filter(|password| !password.is_empty()), salt, salted) {
            (Some(password), salt, None) => {
                let salt = salt.unwrap_or_else(|| random_bytes().to_vec());
                let salted = scram.salt_password(&Secret::new(password), &salt, iterations);
                (salt, salted)
            }
            (None, Some(salt), Some(salted)) => (salt, Secret::new(salted)),
            _ => return Err("expected either a password, or a salt and a saltedpassword"),
        };
    let record = Credential::new(scram, &salted, &salt, iterations).record(user);
    if fields.is_empty() { Ok(MetadataRecord::UserScramCredential(record)) } else { Err(FORM) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_and_its_hash_give_the_same_credential() {
        let salted = STANDARD
            .encode(Scram::Sha256.salt_password(&Secret::new("a,b=]"), b"salt", 8192).expose());
        let plain =
            parse(r#"SCRAM-SHA-256=[name="ann",password="a,b=]",salt=c2FsdA==,iterations=8192]"#)
                .unwrap();
        assert_eq!(
            Ok(plain),
            parse(&format!(
                r#"SCRAM-SHA-256=[iterations=8192,name=ann,salt="c2FsdA==",saltedpassword="{salted}"]"#
            ))
        );
        for wrong in [
            "[name=a]",
            "[password=p]",
            "[name=a,password=p,q]",
            "[name=a,password=p,x=y]",
            "[name=a,password=p,iterations=1]",
        ] {
            assert!(parse(&format!("SCRAM-SHA-512={wrong}")).is_err(), "{wrong}");
        }
    }
}
