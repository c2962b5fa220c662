//! The dynamic security configs in a node's own copy of the metadata log, before the node starts.

use super::configs::{CLIENT_AUTH, Effect, applied, overlay, stored};
use crate::bootstrap::preflight::Inspection;
use crate::security::Security;
use anyhow::{Result, anyhow, bail};
use klamm_metadata::controller::Image;
use klamm_metadata::controller::image::Resource;
use klamm_net::config::Config;

impl Security {
    /// Like [`load`](Self::load), with the node's dynamic TLS configs over its file. The stores
    /// that they replace need not exist.
    ///
    /// # Errors
    /// As `load`. A takeover also fails on a dynamic security config that differs from the file and
    /// cannot be applied.
    pub fn load_with_metadata(config: &Config, inspection: &Inspection) -> Result<Self> {
        if inspection.is_kafkas() {
            let conflicts = explain(config, inspection.image(), true, Effect::Conflict);
            if !conflicts.is_empty() {
                bail!("cannot take over from Kafka: {}", conflicts.join(". Also, "));
            }
        }
        let applied = applied(config, stored(inspection.image(), &Resource::broker(config.node)));
        overlay(config, &applied).and_then(|config| Self::load(&config)).map_err(|why| {
            let names: Vec<_> =
                applied.keys().map(|name| name.escape_debug().to_string()).collect();
            if names.is_empty() {
                why
            } else {
                anyhow!("{why:#} (dynamic configs override the file: {})", names.join(", "))
            }
        })
    }

    /// One line for each of the node's dynamic security configs that is not in effect.
    #[must_use]
    pub fn ignored_configs(config: &Config, image: &Image) -> Vec<String> {
        [Effect::Conflict, Effect::Inactive]
            .map(|effect| explain(config, image, false, effect))
            .concat()
    }
}

/// One line for each config with this `effect`. As in Kafka, the defaults of the cluster are never
/// applied.
fn explain(config: &Config, image: &Image, is_takeover: bool, effect: Effect) -> Vec<String> {
    let mut lines = Vec::new();
    for (resource, is_own) in
        [(Resource::broker(config.node), true), (Resource::all_brokers(), false)]
    {
        for (name, value) in &stored(image, &resource) {
            // Kafka stores this key without applying it to a running listener, so applying it could
            // admit clients that Kafka refused.
            let may_admit_more =
                is_takeover && name.ends_with(CLIENT_AUTH) && value.expose() != b"required";
            if Effect::of(config, (name, value), is_own && !may_admit_more) == effect {
                lines.extend(effect.explain(name));
            }
        }
    }
    lines
}
