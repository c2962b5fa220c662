//! The advertised address of a listener.

/// A listener's advertised address.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Endpoint {
    /// Its name in `listeners`.
    pub name: String,
    /// The advertised host.
    pub host: String,
    /// The advertised port.
    pub port: u16,
    /// Kafka's id for its security protocol: 0 is plaintext.
    pub security: i16,
}
