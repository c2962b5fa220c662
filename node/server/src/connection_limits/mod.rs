//! The connection limits in effect: the static configuration, overridden by dynamic broker
//! properties.

mod enforce;

pub(crate) use enforce::{Limiter, Refusal};
use klamm_config::connections::{self, CREATION_RATE, MAX, MAX_PER_IP, OVERRIDES};
use klamm_core::broker::View;
use klamm_metadata::controller::image::Resource;
use klamm_net::config::Config;
use klamm_protocol::collections::SortedMap;
use klamm_protocol::id::Offset;
use klamm_sys::net;
use std::net::IpAddr;
use std::sync::Arc;
use tokio::sync::watch;
use tracing::warn;

/// The limits on client connections.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Limits {
    /// `max.connections`
    pub(crate) total: usize,
    /// `max.connections.per.ip`
    pub(crate) per_ip: usize,
    /// `max.connections.per.ip.overrides`, by host.
    pub(crate) overrides: Vec<(String, usize)>,
    /// `max.connection.creation.rate`
    pub(crate) per_second: Option<u32>,
}

impl Limits {
    pub(crate) const NONE: Self =
        Self { total: usize::MAX, per_ip: usize::MAX, overrides: Vec::new(), per_second: None };

    /// The static limits.
    pub(crate) fn of(config: &Config) -> Self {
        let rest = Self::NONE.overridden(|name| config.given.get(name));
        Self { total: config.connections_max, per_ip: config.connections_per_ip_max, ..rest }
    }

    /// These limits, with those that `property` has a valid value for replaced.
    fn overridden<'a>(&self, property: impl Fn(&str) -> Option<&'a str>) -> Self {
        let number = |name: &str| property(name)?.trim().parse::<u32>().ok();
        Self {
            total: number(MAX).map_or(self.total, |max| max as usize),
            per_ip: number(MAX_PER_IP).map_or(self.per_ip, |max| max as usize),
            overrides: property(OVERRIDES)
                .and_then(|list| connections::overrides(list).ok())
                .unwrap_or_else(|| self.overrides.clone()),
            per_second: number(CREATION_RATE).or(self.per_second),
        }
    }

    /// The overrides by IP address. A host that cannot be resolved is logged and left out.
    pub(crate) async fn resolve_overrides(&self) -> SortedMap<IpAddr, usize> {
        let mut resolved = SortedMap::new();
        for (host, max) in &self.overrides {
            let addresses = match host.parse::<IpAddr>() {
                Ok(ip) => Ok(vec![ip]),
                Err(_) => net::resolve(&format!("{host}:0"))
                    .await
                    .map(|all| all.iter().map(|address| address.ip()).collect()),
            };
            match addresses {
                Ok(addresses) => {
                    resolved.extend(addresses.into_iter().map(|ip| (ip.to_canonical(), *max)))
                }
                Err(error) => warn!("ignoring `{}` in {OVERRIDES}: {error}", host.escape_debug()),
            }
        }
        resolved
    }
}

/// Follows the metadata and applies changed limits to the listeners.
pub(crate) struct DynamicLimits {
    fixed: Limits,
    /// The metadata offset at which the limits were last worked out.
    seen: Option<Offset>,
    limiter: Arc<Limiter>,
    current: watch::Sender<Limits>,
}

impl DynamicLimits {
    /// Applies the static limits to `limiter`, and starts the task that resolves later overrides.
    pub(crate) async fn start(fixed: Limits, limiter: Arc<Limiter>) -> Self {
        limiter.set_limits(fixed.clone());
        limiter.set_overrides(fixed.resolve_overrides().await);
        let (current, mut changes) = watch::channel(fixed.clone());
        let of_task = Arc::clone(&limiter);
        tokio::spawn(async move {
            while changes.changed().await.is_ok() {
                let limits = changes.borrow().clone();
                of_task.set_overrides(limits.resolve_overrides().await);
            }
        });
        Self { fixed, seen: None, limiter, current }
    }

    /// Called after every turn of the driver; costs one comparison unless the metadata has
    /// advanced.
    pub(crate) fn refresh(&mut self, view: View<'_>) {
        if self.seen.replace(view.applied()) == Some(view.applied()) {
            return;
        }
        self.limiter
            .set_address_rates(view.image().security().quotas().connection_rates().collect());
        let layers = [Resource::broker(view.id()), Resource::all_brokers()]
            .map(|resource| view.image().properties(&resource));
        let limits = self.fixed.overridden(|name| {
            layers.into_iter().find_map(|layer| layer.get(name)).map(String::as_str)
        });
        if limits != *self.current.borrow() {
            self.limiter.set_limits(limits.clone());
            self.current.send_replace(limits);
        }
    }
}
