//! Config resources: topics, brokers and other entities that have a configuration.

use klamm_protocol::id::BrokerId;

/// The type of a config resource.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ResourceKind {
    /// A topic, by its name.
    Topic,
    /// A broker, by its id. An empty name means all brokers.
    Broker,
    /// The log levels of a broker.
    BrokerLogger,
    /// A client metrics subscription.
    ClientMetrics,
    /// A group, by its id.
    Group,
}

impl ResourceKind {
    /// The type with this wire code (Kafka's `ConfigResource.Type`).
    #[must_use]
    pub fn of(number: i8) -> Option<Self> {
        Some(match number {
            2 => Self::Topic,
            4 => Self::Broker,
            8 => Self::BrokerLogger,
            16 => Self::ClientMetrics,
            32 => Self::Group,
            _ => return None,
        })
    }

    /// Its wire code.
    #[must_use]
    pub fn wire(self) -> i8 {
        match self {
            Self::Topic => 2,
            Self::Broker => 4,
            Self::BrokerLogger => 8,
            Self::ClientMetrics => 16,
            Self::Group => 32,
        }
    }
}

/// A config resource.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Resource {
    /// Its type.
    pub kind: ResourceKind,
    /// Empty for the default of all brokers.
    pub name: String,
}

impl Resource {
    /// The topic `name`.
    #[must_use]
    pub fn topic(name: &str) -> Self {
        Self { kind: ResourceKind::Topic, name: name.to_owned() }
    }

    /// The broker `id`.
    #[must_use]
    pub fn broker(id: BrokerId) -> Self {
        Self { kind: ResourceKind::Broker, name: id.to_string() }
    }

    /// The default of all brokers.
    #[must_use]
    pub fn all_brokers() -> Self {
        Self { kind: ResourceKind::Broker, name: String::new() }
    }
}
