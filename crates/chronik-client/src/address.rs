//! Parses and formats addresses: `host`, `host:9092`, `[::1]:9092`.

use std::fmt;

use thiserror::Error;

/// The port used if an address does not specify one.
pub const DEFAULT_PORT: u16 = 9092;

/// A host and port.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Address {
    /// A host name or an IP address, without brackets.
    pub host: String,
    /// The port.
    pub port: u16,
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { host, port } = self;
        if host.contains(':') { write!(f, "[{host}]:{port}") } else { write!(f, "{host}:{port}") }
    }
}

/// The reason an address list is invalid.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum AddressError {
    /// The list is empty.
    #[error("no address given; expected an address such as localhost:9092")]
    Empty,
    /// An address cannot be parsed.
    #[error("invalid address '{0}'; expected an address such as localhost:9092 or [::1]:9092")]
    Form(String),
}

/// Parses a comma-separated list of addresses, using `default_port` for those without a port.
pub fn parse_addresses(text: &str, default_port: u16) -> Result<Vec<Address>, AddressError> {
    let parts = text.split(',').map(str::trim).filter(|part| !part.is_empty());
    let addresses = parts
        .map(|part| parse_address(part, default_port).ok_or_else(|| AddressError::Form(part.to_owned())))
        .collect::<Result<Vec<_>, _>>()?;
    if addresses.is_empty() { Err(AddressError::Empty) } else { Ok(addresses) }
}

fn parse_address(text: &str, default_port: u16) -> Option<Address> {
    // Kafka's bootstrap lists may include a listener name, which has no effect. A URL is a mistake.
    let is_listener = |name: &str| !["http", "https"].contains(&name.to_ascii_lowercase().as_str());
    let text = text.split_once("://").filter(|(name, _)| is_listener(name)).map_or(text, |(_, rest)| rest);
    if text.contains('/') {
        return None;
    }
    let (host, port) = if let Some(rest) = text.strip_prefix('[') {
        let (host, after) = rest.split_once(']')?;
        (host, if after.is_empty() { None } else { Some(after.strip_prefix(':')?) })
    } else if text.matches(':').count() > 1 {
        (text, None)
    } else {
        text.split_once(':').map_or((text, None), |(host, port)| (host, Some(port)))
    };
    let port = port.map_or(Some(default_port), |port| port.parse().ok())?;
    let is_host = !host.is_empty() && !host.contains(char::is_whitespace);
    (is_host && port != 0).then(|| Address { host: host.to_owned(), port })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn address_forms_are_parsed_or_rejected() {
        let check = |text: &str, expected: &str| {
            let read = parse_addresses(text, DEFAULT_PORT);
            let shown = read.map_or_else(
                |error| error.to_string(),
                |all| all.iter().map(ToString::to_string).collect::<Vec<_>>().join(" "),
            );
            assert_eq!(shown, expected, "{text}");
        };
        check("localhost", "localhost:9092");
        check("a:1, b ,c:3,", "a:1 b:9092 c:3");
        check("[::1]", "[::1]:9092");
        check("[::1]:7", "[::1]:7");
        check("::1", "[::1]:9092");
        check("PLAINTEXT://kafka:9093", "kafka:9093");
        check("SASL_SSL://a:1,internal://b:2", "a:1 b:2");
        for wrong in ["a:b", "a:0", ":9092", "a:70000", "http://a:9092", "[::1", "[::1]x", "a b"] {
            check(
                wrong,
                &format!(
                    "invalid address '{wrong}'; expected an address such as localhost:9092 or [::1]:9092"
                ),
            );
        }
        check(" , ", "no address given; expected an address such as localhost:9092");
    }
}
