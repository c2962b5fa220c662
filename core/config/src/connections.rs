//! The limits on client connections. They are dynamic broker properties, enforced by the node where
//! it accepts connections.
//!
//! Source: Kafka's `ConnectionQuotas` and `SocketServerConfigs`.

use super::{Layers, keys};

/// The limit on all connections of a broker.
pub const MAX: &str = keys::MAX_CONNECTIONS.name;
/// The limit on the connections from one IP address.
pub const MAX_PER_IP: &str = keys::MAX_CONNECTIONS_PER_IP.name;
/// Hosts that have their own limit in place of [`MAX_PER_IP`].
pub const OVERRIDES: &str = keys::MAX_CONNECTIONS_PER_IP_OVERRIDES.name;
/// The limit on new connections per second.
pub const CREATION_RATE: &str = keys::MAX_CONNECTION_CREATION_RATE.name;

/// Parses [`OVERRIDES`]: `host:count,...`, where a host is a name or an IP address. A negative
/// count allows no connection.
///
/// # Errors
/// Names the first malformed entry.
pub fn overrides(list: &str) -> Result<Vec<(String, usize)>, String> {
    let parse = |entry: &str| {
        let (host, count) = entry.rsplit_once(':')?;
        let host = host.trim().trim_start_matches('[').trim_end_matches(']');
        let count = usize::try_from(count.trim().parse::<i32>().ok()?).unwrap_or(0);
        (!host.is_empty()).then(|| (host.to_owned(), count))
    };
    let entries = list.split(',').map(str::trim).filter(|entry| !entry.is_empty());
    entries
        .map(|entry| {
            parse(entry)
                .ok_or_else(|| format!("`{entry}` is not HOST:COUNT, such as `127.0.0.1:200`"))
        })
        .collect()
}

/// Checks the limits that would be in effect after a dynamic change.
pub fn validate(layers: Layers<'_>) -> Result<(), String> {
    let value = |name| {
        layers
            .each()
            .find_map(|(_, properties)| properties.get(name))
            .map_or("", |text| text.trim())
    };
    let overrides = overrides(value(OVERRIDES))
        .map_err(|why| format!("Invalid value for configuration {OVERRIDES}: {why}"))?;
    if value(CREATION_RATE).parse() == Ok(0_i32) {
        return Err(format!("Invalid {CREATION_RATE} 0"));
    }
    // No client could connect to undo it.
    if value(MAX_PER_IP).parse() == Ok(0_i32) && overrides.is_empty() {
        return Err(format!(
            "{MAX_PER_IP} can be set to zero only if {OVERRIDES} property is set."
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overrides_take_names_and_addresses_of_both_families() {
        let parsed = overrides("gateway:5, 10.0.0.1 : 0,[::1]:7,::2:-1,").expect("well-formed");
        assert_eq!(
            parsed,
            [("gateway", 5), ("10.0.0.1", 0), ("::1", 7), ("::2", 0)]
                .map(|(host, count)| (host.to_owned(), count))
        );
        for malformed in ["gateway", "gateway:many", ":5"] {
            assert!(overrides(malformed).expect_err("malformed").contains(malformed));
        }
    }
}
