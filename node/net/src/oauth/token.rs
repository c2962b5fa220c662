//! Splits a signed token (RFC 7515) into its parts. Nothing is verified here.

use super::encoding::{base64, object};
use serde::Deserialize;
use serde_json::Value;

pub(super) struct Token<'a> {
    pub(super) header: Header,
    pub(super) claims: Value,
    /// The text that the signature covers.
    pub(super) signed: &'a str,
    pub(super) signature: Vec<u8>,
}

#[derive(Deserialize)]
pub(super) struct Header {
    pub(super) alg: String,
    pub(super) kid: Option<String>,
    pub(super) x5t: Option<String>,
    #[serde(rename = "x5t#S256")]
    pub(super) x5t_s256: Option<String>,
    cty: Option<String>,
    crit: Option<Vec<String>>,
    b64: Option<bool>,
}

impl<'a> Token<'a> {
    pub(super) fn parse(bytes: &'a [u8]) -> Result<Self, &'static str> {
        let token = Self::split(bytes)
            .filter(|token| token.header.alg != "none")
            .ok_or("the token is not a signed JWT")?;
        let Header { cty, crit, b64, .. } = &token.header;
        let is_nested = cty.as_ref().is_some_and(|cty| {
            ["jwt", "application/jwt"].contains(&cty.to_ascii_lowercase().as_str())
        });
        if is_nested || *b64 == Some(false) || crit.iter().flatten().any(|name| name != "b64") {
            return Err("nested tokens, unencoded claims and critical headers are not supported");
        }
        Ok(token)
    }

    fn split(bytes: &'a [u8]) -> Option<Self> {
        // RFC 6750, section 2.1
        let text = std::str::from_utf8(bytes).ok()?.trim_end_matches('=');
        let (signed, signature) = text
            .rsplit_once('.')
            .filter(|_| !text.contains(|c: char| c == '=' || c.is_whitespace()))?;
        let (header, claims) = signed.split_once('.')?;
        let header = Header::deserialize(object(&base64(header)?).ok()?).ok()?;
        Some(Self {
            header,
            claims: object(&base64(claims)?).ok()?,
            signed,
            signature: base64(signature)?,
        })
    }
}
