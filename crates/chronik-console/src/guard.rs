//! Rejects cross-origin browser requests. Only the console's own pages and non-browser clients are served.
//!
//! A console on a loopback address may have no login, and any web page that its user opens can send requests to it.
//! Browsers identify the requesting origin in headers that a page cannot forge. DNS rebinding, in which a page's own
//! host name is made to resolve to 127.0.0.1, is detected from that name in `Host`.

use std::net::IpAddr;

/// The parts of a request that identify its origin.
#[derive(Clone, Copy, Debug, Default)]
pub struct Origin<'a> {
    /// The `Host` header: the name used to reach the console.
    pub host: Option<&'a str>,
    /// The `Origin` header, if the browser sent it.
    pub origin: Option<&'a str>,
    /// The `Sec-Fetch-Site` header: the relation between the requesting page and the console.
    pub fetch_site: Option<&'a str>,
    /// Whether the request used TLS, in which case the browser has verified the host name against the certificate.
    pub is_encrypted: bool,
}

/// Checks the host and origin of requests.
#[derive(Clone, Debug, Default)]
pub struct OriginGuard {
    names: Vec<String>,
}

impl OriginGuard {
    /// Creates a guard that allows these host names in addition to IP addresses and `localhost`.
    pub fn new(names: impl IntoIterator<Item = String>) -> Self {
        Self { names: names.into_iter().map(|name| name.to_ascii_lowercase()).collect() }
    }

    /// Returns the reason to reject a request, or `None` if it is allowed.
    pub fn rejection(&self, from: Origin<'_>) -> Option<String> {
        let host = from.host.unwrap_or_default();
        let name = without_port(host).to_ascii_lowercase();
        let is_known = from.is_encrypted
            || name.is_empty()
            || name == "localhost"
            || name.ends_with(".localhost")
            || name.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
            || self.names.contains(&name);
        if !is_known {
            return Some(format!(
                "The host name '{name}' is not allowed on this port. Use an IP address, or add the name to \
                 CHRONIK_HTTP_HOSTS."
            ));
        }
        // Prefer `Sec-Fetch-Site`, because a proxy may have rewritten `Host`.
        let is_foreign = match from.fetch_site {
            Some(site) => !matches!(site, "same-origin" | "none"),
            None => from.origin.is_some_and(|origin| {
                origin.split_once("://").is_none_or(|(_, page)| !page.eq_ignore_ascii_case(host))
            }),
        };
        is_foreign.then(|| "Cross-origin requests are not allowed.".to_owned())
    }
}

fn without_port(host: &str) -> &str {
    match host.rsplit_once(':') {
        Some((name, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) && !name.ends_with(':') => name,
        _ => host,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cross_origin_and_unknown_host_requests_are_rejected() {
        let guard = OriginGuard::new(["Kafka.example".to_owned()]);
        let check = |host: &str, origin: Option<&str>, fetch_site: Option<&str>, is_accepted: bool| {
            let rejection =
                guard.rejection(Origin { host: Some(host), origin, fetch_site, is_encrypted: false });
            assert_eq!(rejection.is_none(), is_accepted, "{host} {origin:?} {fetch_site:?}: {rejection:?}");
        };
        for host in
            ["localhost:9644", "127.0.0.1:9644", "[::1]:9644", "::1", "kafka.example", "KAFKA.example:80", ""]
        {
            check(host, None, None, true);
            check(host, None, Some("same-origin"), true);
            check(host, None, Some("none"), true);
            check(host, None, Some("cross-site"), false);
            check(host, None, Some("same-site"), false);
        }
        for host in
            ["evil.example:9644", "localhost.evil.example", "127.0.0.1.evil.example", "kafka.example.org"]
        {
            check(host, None, None, false);
        }
        check("localhost:9644", Some("http://localhost:9644"), None, true);
        check("localhost:9644", Some("http://localhost:3000"), None, false);
        check("127.0.0.1:9644", Some("https://proxy.example"), Some("same-origin"), true);
        check("localhost:9644", Some("null"), None, false);
    }
}
