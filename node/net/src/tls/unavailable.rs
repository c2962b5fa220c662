//! Stands in for TLS in builds without the `http` feature, such as the simulator's. A configuration
//! that asks for TLS is an error there.

use crate::config::protocol::{Protocol, Usage};
use crate::config::scope::Scope;
use crate::distrust::Distrust;
use anyhow::{Result, anyhow};
use klamm_sys::net::{Reader, Writer};
use std::io;

const UNAVAILABLE: &str = "this build of klamm has no TLS";

/// Stands in for TLS in a build without it. It has no values.
#[derive(Clone, Debug)]
pub enum Tls {}

impl Tls {
    /// Always fails.
    pub fn of_listener(_: &Scope<'_>, _: Protocol, _: Usage) -> Result<Self> {
        Err(anyhow!(UNAVAILABLE))
    }

    /// Always fails.
    pub fn of_client(_: &Scope<'_>) -> Result<Self> {
        Err(anyhow!(UNAVAILABLE))
    }

    pub(crate) fn of_client_file(_: &Scope<'_>) -> Result<Self> {
        Err(anyhow!(UNAVAILABLE))
    }

    /// Unreachable.
    pub fn validate(&self, _: &Scope<'_>) -> Result<()> {
        match *self {}
    }

    /// Unreachable.
    pub fn apply(&self, _: &Scope<'_>) -> Result<()> {
        match *self {}
    }

    /// Unreachable.
    pub async fn accept(
        &self,
        _: Reader,
        _: Writer,
    ) -> io::Result<(Reader, Writer, Option<String>, Distrust)> {
        match *self {}
    }

    pub(crate) fn is_unknown_issuer(_: &io::Error) -> bool {
        false
    }

    /// Always false.
    pub fn is_plaintext_peer(_: &io::Error) -> bool {
        false
    }

    pub(crate) fn is_alert(_: &io::Error) -> bool {
        false
    }

    pub(crate) async fn connect(
        &self,
        _: &str,
        _: Reader,
        _: Writer,
    ) -> io::Result<(Reader, Writer)> {
        match *self {}
    }
}
