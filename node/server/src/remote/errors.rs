//! Turns an error of the `object_store` crate into a status and one line without secrets.

use super::outcome::{Failure, MISSING_BUCKET, Status};
use klamm_net::config::secrets::{HIDDEN, one_line};
use object_store::Error;
use regex::Regex;
use std::sync::LazyLock;

const LINE_CHARS_MAX: usize = 300;
/// Hiding a shorter value would garble the message.
const SECRET_BYTES_MIN: usize = 4;
const WRONG_CREDENTIALS: [&str; 4] =
    ["401 Unauthorized", "403 Forbidden", "InvalidToken", "ExpiredToken"];
const METADATA_SERVICES: [&str; 2] = ["//169.254.", "//metadata.google.internal"];

/// The library's words before the body of a response.
static RESPONSE: LazyLock<Regex> =
    LazyLock::new(|| pattern(r"Server returned (?:non-2xx status code: ([^:]*)|error response)"));
static CODE: LazyLock<Regex> = LazyLock::new(|| pattern(r"<Code>([A-Za-z0-9.]{1,64})</Code>"));
/// The query or the login of a URL, and whatever a parser quotes.
static SENSITIVE: LazyLock<Regex> = LazyLock::new(|| pattern(r#"\?[^ ]+|[^ /]+@|"[^"]*""#));

fn pattern(text: &str) -> Regex {
    Regex::new(text).expect("the pattern is valid")
}

/// The configured values that no message may show.
pub(super) struct Secrets(Vec<String>);

impl Secrets {
    pub(super) fn new(options: &[(String, String)]) -> Self {
        let is_secret = |name: &str| {
            ["AWS_", "AZURE_", "GOOGLE_"].iter().any(|provider| name.starts_with(provider))
                && ["KEY", "SECRET", "TOKEN"].iter().any(|word| name.contains(word))
        };
        let variables =
            std::env::vars_os().filter(|(name, _)| name.to_str().is_some_and(is_secret));
        let values = variables
            .filter_map(|(_, value)| value.into_string().ok())
            .chain(options.iter().map(|(_, value)| value.clone()));
        let mut values: Vec<String> =
            values.filter(|value| value.len() >= SECRET_BYTES_MIN).collect();
        // One value may contain another.
        values.sort_by_key(|value| std::cmp::Reverse(value.len()));
        Self(values)
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "the library's errors are not exhaustive")]
    pub(super) fn failure(&self, error: &Error) -> Failure {
        let status = match error {
            Error::NotFound { .. } => Status::NotFound,
            Error::AlreadyExists { .. } => Status::Conflict,
            Error::PermissionDenied { .. } => Status::Denied,
            _ => Status::Other,
        };
        Failure { status, response: error.to_string(), description: self.describe(error) }
    }

    /// The innermost cause. Of a response it keeps only the status and the error code, because the
    /// body may repeat the credentials.
    pub(super) fn describe(&self, error: &Error) -> String {
        let causes =
            std::iter::successors(Some(error as &dyn std::error::Error), |error| error.source());
        let (whole, mut cause) =
            (error.to_string(), causes.last().map(ToString::to_string).unwrap_or_default());
        if let Some(response) = RESPONSE.captures(&whole) {
            let code =
                CODE.captures(&whole).map(|code| format!(" ({})", &code[1])).unwrap_or_default();
            cause = format!(
                "the store responded with {}{code}",
                response.get(1).map_or("an error", |status| status.as_str())
            );
        }
        let hint = if METADATA_SERVICES.iter().any(|host| whole.contains(host)) {
            "; no credentials are configured, and the cloud's metadata service gave none"
        } else if MISSING_BUCKET.iter().any(|code| cause.contains(code)) {
            "; create the bucket, or correct its name"
        } else if WRONG_CREDENTIALS.iter().any(|sign| cause.contains(sign)) {
            "; check the credentials, their permissions and the bucket's name"
        } else {
            ""
        };
        let cause = self.0.iter().fold(cause, |cause, secret| cause.replace(secret, HIDDEN));
        one_line(&SENSITIVE.replace_all(&cause, HIDDEN))
            .chars()
            .take(LINE_CHARS_MAX)
            .chain(hint.chars())
            .collect()
    }
}

/// Wraps an error so that it means neither a missing nor an existing object.
pub(super) fn generic(error: impl std::error::Error + Send + Sync + 'static) -> Error {
    Error::Generic { store: "bucket", source: Box::new(error) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_bucket_is_not_a_missing_object() {
        let is_missing = |code| {
            let source = format!("<Error><Code>{code}</Code></Error>").into();
            Secrets::new(&[])
                .failure(&Error::NotFound { path: "a".to_owned(), source })
                .is_missing_object()
        };
        assert_eq!(["NoSuchKey", "NoSuchBucket"].map(is_missing), [true, false]);
    }

    #[test]
    fn a_cause_is_one_line_without_configured_values_logins_or_queries() {
        let secrets = Secrets::new(&[("token".to_owned(), "hunter2".to_owned())]);
        let error = generic(std::io::Error::other(
            "hunter2 was sent to\nhttps://me:pw@host/key?sig=1 in vain",
        ));
        assert_eq!(
            secrets.describe(&error),
            r"[hidden] was sent to\nhttps://[hidden]host/key[hidden] in vain"
        );
    }
}
