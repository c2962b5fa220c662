//! The fatal errors of a TLS connection, without OpenSSL's codes and source lines.

use openssl::ssl;
use std::ffi::c_int;
use std::io;
use std::ops::Range;

// The reason codes in OpenSSL's `sslerr.h`.
const HTTPS_PROXY_REQUEST: c_int = 155;
const HTTP_REQUEST: c_int = 156;
const PEER_DID_NOT_RETURN_A_CERTIFICATE: c_int = 199;
const WRONG_VERSION_NUMBER: c_int = 267;
const RECEIVED_ALERTS: Range<c_int> = 1000..1256;

/// Why a TLS connection has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Failure {
    /// The peer sends plaintext.
    #[error("the peer does not use TLS")]
    NotTls,
    /// The peer has sent a fatal alert, as it does to reject a certificate.
    #[error("{0}")]
    Alert(&'static str),
    /// Any other cause.
    #[error("{0}")]
    Other(&'static str),
}

impl Failure {
    /// The failure that an error of a stream contains.
    pub fn of(error: &io::Error) -> Option<Self> {
        error.get_ref()?.downcast_ref().copied()
    }

    pub(super) fn first_cause(error: &ssl::Error) -> Self {
        let cause = error.ssl_error().and_then(|stack| stack.errors().first());
        match cause.and_then(|cause| Some((cause.reason_code(), cause.reason()?))) {
            Some((WRONG_VERSION_NUMBER | HTTP_REQUEST | HTTPS_PROXY_REQUEST, _)) => Self::NotTls,
            Some((PEER_DID_NOT_RETURN_A_CERTIFICATE, _)) => Self::Other(
                "the client sent no certificate; it may have none with a trusted issuer and a \
                 supported key",
            ),
            Some((code, reason)) if RECEIVED_ALERTS.contains(&code) => Self::Alert(reason),
            Some((_, reason)) => Self::Other(reason),
            None => Self::Other("the TLS connection was closed"),
        }
    }
}
