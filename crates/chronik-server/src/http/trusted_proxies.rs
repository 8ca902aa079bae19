//! Finds the address of a client behind the reverse proxies in `http.trusted.proxies`.

use std::net::{IpAddr, SocketAddr};
use std::sync::OnceLock;

use chronik_security::acl_host_matches;
use hyper::HeaderMap;

use super::transport::Caller;
use crate::config::Config;

const FORWARDED_FOR: &str = "x-forwarded-for";

/// The hosts that may name their clients.
#[derive(Debug, Default)]
pub(super) struct TrustedProxies {
    /// IP addresses and networks.
    hosts: Vec<String>,
    /// Logs the first request from a proxy that is not listed.
    unlisted: OnceLock<()>,
}

impl TrustedProxies {
    pub(super) fn of(config: &Config) -> Self {
        Self { hosts: config.http_trusted_proxies.clone(), unlisted: OnceLock::new() }
    }

    /// The caller of a request on a connection.
    pub(super) fn caller(&self, connection: Caller, headers: &HeaderMap) -> Caller {
        let peer = connection.peer;
        if !self.hosts.is_empty() && !self.contains(peer) && headers.contains_key(FORWARDED_FOR) {
            self.unlisted.get_or_init(|| {
                tracing::warn!("Ignoring X-Forwarded-For from {peer}; if that is your proxy, add it to http.trusted.proxies");
            });
        }
        // Each proxy appends its client, so the entries before the first untrusted one from the end may be forged.
        let lists = headers.get_all(FORWARDED_FOR).iter().rev();
        let mut entries = lists.flat_map(|list| list.as_bytes().rsplit(|byte| *byte == b','));
        let mut address = peer;
        while self.contains(address)
            && let Some(client) = entries.next().and_then(parse_entry)
        {
            address = client;
        }
        Caller { address, ..connection }
    }

    fn contains(&self, address: IpAddr) -> bool {
        self.hosts.iter().any(|host| acl_host_matches(host, address))
    }
}

/// Some proxies, such as Azure's Application Gateway, add the port.
fn parse_entry(entry: &[u8]) -> Option<IpAddr> {
    let text = str::from_utf8(entry).ok()?.trim();
    let address =
        text.parse().map(|it: SocketAddr| it.ip()).or_else(|_| text.trim_matches(['[', ']']).parse());
    Some(address.ok()?.to_canonical())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn client_is_the_last_entry_that_is_no_trusted_proxy() {
        let proxies = TrustedProxies { hosts: vec!["10.0.0.0/24".to_owned()], ..TrustedProxies::default() };
        for (peer, lists, expected) in [
            ("10.0.0.1", &[][..], "10.0.0.1"),
            ("10.0.1.1", &["192.0.2.7"], "10.0.1.1"),
            ("10.0.0.1", &["127.0.0.1, 192.0.2.7"], "192.0.2.7"),
            ("10.0.0.1", &["127.0.0.1", "192.0.2.7:4711 ,10.0.0.2"], "192.0.2.7"),
            ("10.0.0.1", &["[2001:db8::7]:4711"], "2001:db8::7"),
            ("10.0.0.1", &["Zürich, ::ffff:192.0.2.7"], "192.0.2.7"),
            ("10.0.0.1", &["192.0.2.7, unknown"], "10.0.0.1"),
        ] {
            let peer = peer.parse().unwrap();
            let connection = Caller { address: peer, peer, port: 9644, is_encrypted: false, is_node: false };
            let mut headers = HeaderMap::new();
            for list in lists {
                headers.append(FORWARDED_FOR, list.as_bytes().try_into().unwrap());
            }
            assert_eq!(proxies.caller(connection, &headers).address.to_string(), expected, "{lists:?}");
        }
    }
}
