//! The host of an ACL: `*`, an IP address, or a network in CIDR notation.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use crate::acls::WILDCARD;

/// An IPv4 or IPv6 network. The address bits after the prefix are ignored.
#[derive(Clone, Copy, Debug)]
pub struct Network {
    address: IpAddr,
    prefix_bits: u32,
}

impl Network {
    /// Parses CIDR notation as Kafka does, or returns why it is invalid.
    pub fn parse(text: &str) -> Result<Self, &'static str> {
        let (address, prefix) = text.split_once('/').ok_or("the prefix length is missing")?;
        if !address.contains(':') {
            let address = ipv4(address).ok_or("expected an IP address, as in 10.0.0.0/8")?;
            let prefix_bits = decimal(prefix, 2).filter(|bits| *bits <= 32);
            let prefix_bits = prefix_bits.ok_or("the prefix length must be between 0 and 32")?;
            return Ok(Self { address: address.into(), prefix_bits: prefix_bits.into() });
        }
        let bare = address.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(address);
        let address: Ipv6Addr =
            without_zone(bare).parse().map_err(|_| "expected an IP address, as in 2001:db8::/32")?;
        if address.to_ipv4_mapped().is_some() {
            return Err("write an IPv4-mapped network in IPv4 notation, as in 10.0.0.0/8");
        }
        let prefix_bits = prefix.parse::<i32>().ok().and_then(|bits| u32::try_from(bits).ok());
        let prefix_bits =
            prefix_bits.filter(|bits| *bits <= 128).ok_or("the prefix length must be between 0 and 128")?;
        Ok(Self { address: address.into(), prefix_bits })
    }

    /// Whether the network contains `client`. An IPv6 network contains no IPv4 address, and vice versa.
    fn contains(self, client: IpAddr) -> bool {
        let equal_bits = match (self.address, client) {
            (IpAddr::V4(own), IpAddr::V4(client)) => (own.to_bits() ^ client.to_bits()).leading_zeros(),
            (IpAddr::V6(own), IpAddr::V6(client)) => (own.to_bits() ^ client.to_bits()).leading_zeros(),
            (IpAddr::V4(_), IpAddr::V6(_)) | (IpAddr::V6(_), IpAddr::V4(_)) => return false,
        };
        self.prefix_bits <= equal_bits
    }
}

/// Whether an ACL's host matches a client, whose address must be canonical. Host names never match, as in Kafka.
pub fn matches(host: &str, client: IpAddr) -> bool {
    if host.contains('/') {
        return Network::parse(host).is_ok_and(|network| network.contains(client));
    }
    host == WILDCARD || without_zone(host).parse().is_ok_and(|own: IpAddr| own.to_canonical() == client)
}

/// Removes the zone from an IPv6 address such as `fe80::1%2`.
fn without_zone(address: &str) -> &str {
    address.split_once('%').filter(|_| address.contains(':')).map_or(address, |(address, _)| address)
}

/// Parses an IPv4 address. Unlike the standard library, Kafka accepts leading zeros, and reads them as decimal.
fn ipv4(text: &str) -> Option<Ipv4Addr> {
    let mut parts = text.split('.').map(|part| decimal(part, 3));
    let address = Ipv4Addr::new(parts.next()??, parts.next()??, parts.next()??, parts.next()??);
    parts.next().is_none().then_some(address)
}

fn decimal(text: &str, digits_max: usize) -> Option<u8> {
    let is_digits = text.len() <= digits_max && text.bytes().all(|byte| byte.is_ascii_digit());
    text.parse().ok().filter(|_| is_digits)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// For each of five clients, `Y` if the host matches it.
    fn matched(host: &str) -> String {
        let clients = ["127.0.0.1", "10.1.2.3", "::1", "2001:db8::5", "fe80::1"];
        clients.iter().map(|client| if matches(host, client.parse().unwrap()) { 'Y' } else { '-' }).collect()
    }

    /// The expected results are those of Kafka 4.4.0.
    #[test]
    fn networks_match_the_same_clients_as_in_kafka() {
        for (host, expected) in [
            ("127.0.0.0/8", "Y----"),
            ("127.9.9.9/8", "Y----"),
            ("0.0.0.0/0", "YY---"),
            ("127.0.0.1/32", "Y----"),
            ("127.0.0.0/31", "Y----"),
            ("127.0.0.0/32", "-----"),
            ("127.000.000.001/32", "Y----"),
            ("127.0.0.0/08", "Y----"),
            ("010.1.0.0/16", "-Y---"),
            ("::/0", "--YYY"),
            ("::1/128", "--Y--"),
            ("[::1]/128", "--Y--"),
            ("::1/+128", "--Y--"),
            ("2001:DB8::/32", "---Y-"),
            ("2001:db8::9/32", "---Y-"),
            ("::127.0.0.0/104", "-----"),
            ("fe80::%1/10", "----Y"),
        ] {
            assert!(Network::parse(host).is_ok(), "{host}");
            assert_eq!(matched(host), expected, "{host}");
        }
    }

    #[test]
    fn networks_that_kafka_rejects_are_invalid_and_match_nothing() {
        for host in [
            "127.0.0.0/008",
            "0127.0.0.0/8",
            "127.0.0.0/33",
            "127.0.0.0/+8",
            "127.0.0.0/",
            "127.0.0/8",
            "127.0.0.0.0/8",
            " 127.0.0.0/8",
            "256.0.0.0/8",
            "127.0.0.0/255.0.0.0",
            "localhost/8",
            "*/8",
            "::1/129",
            "::1/128/1",
            "::ffff:127.0.0.0/104",
            "::ffff:0:0/96",
        ] {
            assert!(Network::parse(host).is_err(), "{host}");
            assert_eq!(matched(host), "-----", "{host}");
        }
    }

    #[test]
    fn an_address_matches_in_any_spelling() {
        for (host, expected) in [
            ("*", "YYYYY"),
            ("127.0.0.1", "Y----"),
            ("::ffff:127.0.0.1", "Y----"),
            ("::1", "--Y--"),
            ("0:0:0:0:0:0:0:1", "--Y--"),
            ("fe80:0:0:0:0:0:0:1%2", "----Y"),
            ("localhost", "-----"),
        ] {
            assert_eq!(matched(host), expected, "{host}");
        }
    }
}
