//! Checks the claims of a token whose signature is valid. Source: Kafka's `BrokerJwtValidator` and
//! jose4j's validators.

use crate::config::scope::Scope;
use anyhow::{Context as _, Result, anyhow, bail};
use klamm_metadata::security::sasl::Verified;
use klamm_protocol::collections::SortedSet;
use klamm_protocol::time::Timestamp;
use serde_json::Value;
use tracing::warn;

/// What a listener requires of the claims.
#[derive(Debug)]
pub(super) struct Expected {
    issuer: Option<String>,
    audiences: Vec<String>,
    subject_claim: String,
    scope_claim: String,
    skew_seconds: u64,
}

impl Expected {
    pub(super) fn read(scope: &Scope<'_>) -> Result<Self> {
        let issuer = scope.get("sasl.oauthbearer.expected.issuer").map(str::to_owned);
        let audiences: Vec<String> = scope
            .list("sasl.oauthbearer.expected.audience")
            .into_iter()
            .map(str::to_owned)
            .collect();
        if issuer.is_none() {
            allow_unverified(scope, "issuer")?;
        }
        if audiences.is_empty() {
            allow_unverified(scope, "audience")?;
        }
        Ok(Self {
            issuer,
            audiences,
            subject_claim: scope.text("sasl.oauthbearer.sub.claim.name").to_owned(),
            scope_claim: scope.text("sasl.oauthbearer.scope.claim.name").to_owned(),
            skew_seconds: scope.number("sasl.oauthbearer.clock.skew.seconds")?,
        })
    }

    /// An error never quotes the token.
    pub(super) fn check(&self, claims: &Value, now: Timestamp) -> Result<Verified> {
        let expires = self.check_times(claims, now.0 / 1000)?;
        ["iss", "sub", "jti"]
            .iter()
            .try_for_each(|name| claim(claims, name, Value::as_str).map(drop))?;
        if let Some(issuer) = &self.issuer
            && required(claims, "iss", Value::as_str)? != issuer
        {
            bail!("invalid token: InvalidIssuer");
        }
        let is_expected = |audience: &&str| self.audiences.iter().any(|it| it == audience);
        if !self.audiences.is_empty() && !required(claims, "aud", strings)?.iter().any(is_expected)
        {
            bail!("invalid token: InvalidAudience");
        }
        if let Value::String(_) | Value::Array(_) = claims[&self.scope_claim] {
            let mut seen = SortedSet::from([""]);
            if !required(claims, &self.scope_claim, strings)?
                .into_iter()
                .all(|scope| seen.insert(trim(scope)))
            {
                bail!("invalid token: a scope is empty or repeated");
            }
        }
        let subject = claims[&self.subject_claim]
            .as_str()
            .with_context(|| format!("the token has no claim `{}`", self.subject_claim))?;
        Ok(Verified { subject: trim(subject).to_owned(), expires })
    }

    /// Returns the expiry.
    fn check_times(&self, claims: &Value, now: i64) -> Result<Timestamp> {
        let (expires, issued) =
            (required(claims, "exp", seconds)?, required(claims, "iat", seconds)?);
        let starts = claim(claims, "nbf", seconds)?.unwrap_or(0);
        let fault = if now.saturating_sub_unsigned(self.skew_seconds) >= expires {
            "ExpiredSignature"
        } else if now.saturating_add_unsigned(self.skew_seconds) < starts {
            "ImmatureSignature"
        } else if issued < 0 || expires < issued.max(starts) {
            "`iat` is negative, or `exp` is before `iat` or `nbf`"
        } else {
            return Ok(Timestamp(expires * 1000));
        };
        Err(anyhow!("invalid token: {fault}"))
    }
}

/// A provider may sign the tokens of other tenants and services with the same keys. As in Kafka
/// 4.4, accepting those needs an explicit setting.
fn allow_unverified(scope: &Scope<'_>, subject: &str) -> Result<()> {
    let (expected, allow) = (
        format!("sasl.oauthbearer.expected.{subject}"),
        format!("sasl.oauthbearer.allow.unverified.{subject}"),
    );
    if !scope.text(&allow).eq_ignore_ascii_case("true") {
        bail!(
            "OAUTHBEARER needs `{expected}`; set it, or accept tokens of any {subject} with \
             `{allow}=true`"
        );
    }
    warn!("`{}` is true, so tokens of any {subject} are accepted", scope.name(&allow));
    Ok(())
}

/// `None` if it is absent or null.
fn claim<'a, T>(
    claims: &'a Value,
    name: &str,
    read: fn(&'a Value) -> Option<T>,
) -> Result<Option<T>> {
    let value = Some(&claims[name]).filter(|value| !value.is_null());
    value
        .map(|value| {
            read(value).with_context(|| format!("invalid token: the claim `{name}` is malformed"))
        })
        .transpose()
}

fn required<'a, T>(claims: &'a Value, name: &str, read: fn(&'a Value) -> Option<T>) -> Result<T> {
    claim(claims, name, read)?
        .with_context(|| format!("invalid token: the required claim `{name}` is missing"))
}

/// A time that can also be counted in milliseconds.
#[expect(clippy::cast_possible_truncation, reason = "the cast saturates")]
fn seconds(value: &Value) -> Option<i64> {
    value
        .as_f64()
        .map(|seconds| seconds as i64)
        .filter(|seconds| seconds.checked_mul(1000).is_some())
}

/// One string, or an array of them.
fn strings(value: &Value) -> Option<Vec<&str>> {
    value
        .as_array()
        .map_or(std::slice::from_ref(value), Vec::as_slice)
        .iter()
        .map(Value::as_str)
        .collect()
}

/// Java's `String.trim`. Removing Unicode spaces too would give different users the same name.
fn trim(text: &str) -> &str {
    text.trim_matches(|c| c <= ' ')
}
