//! The configured client quotas, and which of them applies to a client (KIP-55, KIP-546, KIP-599,
//! KIP-612).

use klamm_protocol::collections::SortedMap;
use klamm_protocol::wire::api::alter_client_quotas::EntityData;
use klamm_protocol::wire::value::Float64;
use std::collections::BTreeMap;
use std::net::IpAddr;

/// The entity type of principals.
pub const USER: &str = "user";
/// The entity type of client ids.
pub const CLIENT_ID: &str = "client-id";
/// The entity type of IP addresses.
pub const IP: &str = "ip";

/// Produced bytes per second.
pub const PRODUCER_BYTE_RATE: &str = "producer_byte_rate";
/// Fetched bytes per second.
pub const CONSUMER_BYTE_RATE: &str = "consumer_byte_rate";
/// The percentage of one thread's time.
pub const REQUEST_PERCENTAGE: &str = "request_percentage";
/// Created or deleted partitions per second.
pub const CONTROLLER_MUTATION_RATE: &str = "controller_mutation_rate";
/// New connections per second, of an IP address.
pub const CONNECTION_CREATION_RATE: &str = "connection_creation_rate";

/// What a quota is set for, with its parts sorted by type. A part without a name is the default of
/// its type.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Entity(pub(crate) BTreeMap<String, Option<String>>);

impl Entity {
    pub(crate) fn of(parts: &[EntityData]) -> Self {
        Self(
            parts.iter().map(|part| (part.entity_type.clone(), part.entity_name.clone())).collect(),
        )
    }

    pub(crate) fn parts(&self) -> Vec<EntityData> {
        self.0
            .iter()
            .map(|(kind, name)| EntityData { entity_type: kind.clone(), entity_name: name.clone() })
            .collect()
    }

    pub(crate) fn text_bytes(&self) -> usize {
        self.0.values().flatten().map(String::len).sum()
    }
}

pub(crate) type Values = SortedMap<String, Float64>;

/// A value for each name of one entity type, for its default, and for entities that lack the type.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Level<T> {
    named: SortedMap<String, T>,
    default: T,
    absent: T,
}

impl<T: Default + PartialEq> Level<T> {
    fn update<R>(&mut self, part: Option<&Option<String>>, update: impl FnOnce(&mut T) -> R) -> R {
        let name = match part {
            None => return update(&mut self.absent),
            Some(None) => return update(&mut self.default),
            Some(Some(name)) => name,
        };
        let value = self.named.entry(name.clone()).or_default();
        let result = update(value);
        if *value == T::default() {
            self.named.remove(name);
        }
        result
    }

    /// In order of precedence, each with whether the entity has this type.
    fn applying_to(&self, name: &str) -> impl Iterator<Item = (&T, bool)> {
        self.named
            .get(name)
            .into_iter()
            .chain([&self.default])
            .map(|value| (value, true))
            .chain([(&self.absent, false)])
    }

    fn iter(
        &self,
        kind: &'static str,
    ) -> impl Iterator<Item = (Option<(String, Option<String>)>, &T)> {
        let named = self
            .named
            .iter()
            .map(move |(name, value)| (Some((kind.to_owned(), Some(name.clone()))), value));
        named.chain([(Some((kind.to_owned(), None)), &self.default), (None, &self.absent)])
    }
}

/// The quota that applies to a client, and who shares it.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Applied {
    /// The value of the quota.
    pub limit: f64,
    /// Whether each user has its own allowance. Otherwise all users with the client id share one.
    pub is_per_user: bool,
    /// Whether each client id has its own allowance.
    pub is_per_client_id: bool,
}

/// All quotas of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Quotas {
    /// By user, then by client id.
    clients: Level<Level<Values>>,
    ips: Level<Values>,
}

impl Quotas {
    /// Sets or removes one value, and returns the former one.
    pub(super) fn set(
        &mut self,
        entity: &Entity,
        key: &str,
        value: Option<Float64>,
    ) -> Option<Float64> {
        let set = |values: &mut Values| match value {
            Some(value) => values.insert(key.to_owned(), value),
            None => values.remove(key),
        };
        match entity.0.get(IP) {
            Some(ip) => self.ips.update(Some(ip), set),
            None => self
                .clients
                .update(entity.0.get(USER), |clients| clients.update(entity.0.get(CLIENT_ID), set)),
        }
    }

    /// The number of users, clients and addresses that have quotas.
    #[must_use]
    pub fn entities(&self) -> usize {
        self.iter().count()
    }

    /// Every entity that has a quota.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (Entity, &Values)> {
        let clients = self.clients.iter(USER).flat_map(|(user, clients)| {
            clients.iter(CLIENT_ID).map(move |(client, values)| {
                (Entity(user.clone().into_iter().chain(client).collect()), values)
            })
        });
        let ips = self.ips.iter(IP).map(|(ip, values)| (Entity(ip.into_iter().collect()), values));
        clients.chain(ips).filter(|(_, values)| !values.is_empty())
    }

    /// Whether any user or client id has a quota.
    pub fn limits_clients(&self) -> bool {
        self.clients != Level::default()
    }

    /// The most specific quota wins, and the user is more significant than the client id.
    pub fn applied(&self, key: &str, user: &str, client_id: &str) -> Option<Applied> {
        self.clients.applying_to(user).find_map(|(clients, is_per_user)| {
            let applied = |(values, is_per_client_id): (&Values, _)| {
                Some(Applied { limit: values.get(key)?.get(), is_per_user, is_per_client_id })
            };
            clients.applying_to(client_id).find_map(applied)
        })
    }

    /// The connection rates by address. `None` is the default.
    pub fn connection_rates(&self) -> impl Iterator<Item = (Option<IpAddr>, f64)> {
        let named = self.ips.named.iter().filter_map(|(ip, values)| {
            Some((Some(ip.parse::<IpAddr>().ok()?.to_canonical()), values))
        });
        named
            .chain([(None, &self.ips.default)])
            .filter_map(|(ip, values)| Some((ip, values.get(CONNECTION_CREATION_RATE)?.get())))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quotas_apply_in_kafkas_order_of_precedence() {
        let parts = |name: &'static str| [Some(Some(name)), Some(None), None];
        let order =
            parts("u").into_iter().flat_map(|user| parts("c").map(|client| (user, client))).take(8);
        let entity = |(user, client): (Option<Option<&str>>, Option<Option<&str>>)| {
            let parts = [(USER, user), (CLIENT_ID, client)].into_iter();
            Entity(
                parts
                    .filter_map(|(kind, name)| Some((kind.to_owned(), name?.map(str::to_owned))))
                    .collect(),
            )
        };
        let mut quotas = Quotas::default();
        for (limit, parts) in (1..).zip(order.clone()) {
            quotas.set(&entity(parts), PRODUCER_BYTE_RATE, Some(Float64::new(limit.into())));
        }
        assert_eq!(quotas.iter().count(), 8);
        assert_eq!(quotas.applied(CONSUMER_BYTE_RATE, "u", "c"), None);
        for (limit, parts) in (1..).zip(order) {
            let expected = Applied {
                limit: limit.into(),
                is_per_user: parts.0.is_some(),
                is_per_client_id: parts.1.is_some(),
            };
            assert_eq!(quotas.applied(PRODUCER_BYTE_RATE, "u", "c"), Some(expected));
            quotas.set(&entity(parts), PRODUCER_BYTE_RATE, None);
        }
        assert_eq!(quotas, Quotas::default());
    }
}
