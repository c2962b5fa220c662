//! Predicts whether peers will accept this side's certificate. A defect is a warning at startup,
//! and a new defect rejects a change.

use super::certificate::Certificate;
use super::host;
use super::identity::Identity;
use super::loaded::Loaded;
use super::profile::{self, Role};
use super::settings::{ALLOW_NAME_CHANGES, ALLOW_SUBJECT_CHANGES, Settings, Verify};
use anyhow::{Context as _, Result, anyhow, bail};

/// What caused a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Trigger {
    File,
    DynamicConfig,
}

/// What peers check of a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Check {
    Dates,
    Usage(Role),
    Issuer,
    Host,
}

/// Only other nodes are known to use this node's trust store, and only a listener is known to be
/// asked for its certificate.
pub(super) fn warnings(loaded: &Loaded) -> Vec<String> {
    let settings = loaded.settings();
    let defects = defects(loaded, settings.is_between_nodes()).into_iter();
    let defects =
        defects.filter(|(check, _)| *check == Check::Dates || settings.listener.is_some());
    loaded.why_empty().into_iter().chain(defects.map(|(_, why)| loaded.about_keys(why))).collect()
}

/// Whether `new` may replace `current`.
pub(super) fn check_change(current: &Loaded, new: &Loaded, trigger: Trigger) -> Result<()> {
    let (Some(old), Some(own), settings) = (current.identity(), new.identity(), new.settings())
    else {
        return Ok(());
    };
    // A listener for clients may stop trusting the issuer of its own certificate, and may be told
    // to use any issuer.
    let checks_issuer =
        settings.is_between_nodes() || (trigger == Trigger::File && old.chain() != own.chain());
    let known: Vec<Check> =
        defects(current, checks_issuer).into_iter().map(|(check, _)| check).collect();
    if let Some((_, why)) =
        defects(new, checks_issuer).iter().find(|(check, _)| !known.contains(check))
    {
        bail!(new.about_keys(why));
    }
    check_names(old.certificate(), own.certificate(), settings)
        .map_err(|why| anyhow!(new.about_keys(why)))?;
    // Nodes change one at a time, so the old and the new stores must accept each other.
    if settings.is_between_nodes() && !known.contains(&Check::Issuer) {
        check_issuer(own, current).and_then(|()| check_issuer(old, new)).map_err(|why| {
            anyhow!(new.about_keys(format!(
                "nodes with the old and the new stores could not connect: {why:#}; first trust both \
                 authorities"
            )))
        })?;
    }
    Ok(())
}

/// The checks that the certificate fails, each with a message.
fn defects(loaded: &Loaded, checks_issuer: bool) -> Vec<(Check, anyhow::Error)> {
    let (Some(identity), settings) = (loaded.identity(), loaded.settings()) else {
        return Vec::new();
    };
    let own = identity.certificate();
    let mut results = vec![(Check::Dates, own.check_dates())];
    if !loaded.trust().listed().contains(own) {
        results.extend(
            settings
                .roles
                .iter()
                .map(|&role| (Check::Usage(role), profile::check_usage(own, role))),
        );
    }
    if checks_issuer {
        let result = check_issuer(identity, loaded);
        results.push((
            Check::Issuer,
            result.context("this node's trust store does not accept the certificate"),
        ));
    }
    let host = settings
        .usage()
        .and_then(|usage| usage.host.as_deref())
        .filter(|_| settings.verify == Verify::ChainAndHost);
    if let Some(host) = host.filter(|host| !host::is_named(host, own, false)) {
        results.push((
            Check::Host,
            Err(anyhow!("the certificate does not name the advertised host {host:?}")),
        ));
    }
    results.into_iter().filter_map(|(check, result)| Some((check, result.err()?))).collect()
}

/// The path is the same in both roles.
fn check_issuer(identity: &Identity, peer: &Loaded) -> Result<()> {
    let Some(&role) = peer.settings().roles.first() else { return Ok(()) };
    peer.trust().verify_path(identity.chain(), role).map(drop).map_err(anyhow::Error::from)
}

/// KIP-978. Unlike Kafka, this counts a change of case: it changes the principal.
fn check_names(old: &Certificate, new: &Certificate, settings: &Settings) -> Result<()> {
    if !settings.allows_subject_changes && old.subject() != new.subject() {
        bail!(
            "the subject changes from {:?} to {:?}; restart, or set `{ALLOW_SUBJECT_CHANGES}`",
            old.subject(),
            new.subject()
        );
    }
    let (old, new) = (old.fields(), new.fields());
    let [old, new] = [&old, &new].map(|it| {
        it.subject_alternative_name()
            .ok()
            .flatten()
            .map_or(&[][..], |names| &names.value.general_names)
    });
    match old.iter().find(|name| !settings.allows_name_changes && !new.contains(name)) {
        Some(name) => Err(anyhow!(
            "the alternative name {:?} is missing; restart, or set `{ALLOW_NAME_CHANGES}`",
            name.to_string()
        )),
        None => Ok(()),
    }
}
