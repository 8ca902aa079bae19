//! Rejects cross-origin browser requests. Only the console's own pages and non-browser clients are served.
//!
//! A console on a loopback address may have no login, and any web page that its user opens can send requests to it.
//! Browsers identify the requesting origin in headers that a page cannot forge. DNS rebinding, in which a page's own
//! host name is made to resolve to 127.0.0.1, is detected from that name in `Host`.
//!
//! Over plain HTTP, browsers send `Sec-Fetch-Site` only to loopback addresses, and a proxy may replace `Host`. Then
//! nothing can be compared with `Origin`. Such a request is accepted if a browser would have needed a CORS preflight to
//! send it from another origin, because the console never grants one.

use std::net::IpAddr;

const CROSS_ORIGIN: &str = "Cross-origin requests are not allowed.";

/// The parts of a request that identify its origin.
#[derive(Clone, Copy, Debug, Default)]
pub struct Origin<'a> {
    /// The `Host` header: the name used to reach the console.
    pub host: Option<&'a str>,
    /// The `Origin` header, if the browser sent it.
    pub origin: Option<&'a str>,
    /// The `Sec-Fetch-Site` header: the relation between the requesting page and the console.
    pub fetch_site: Option<&'a str>,
    /// The `X-Forwarded-Host` header: the `Host` that a proxy received.
    pub forwarded_host: Option<&'a str>,
    /// Whether the request may have passed a proxy, and has headers that another origin cannot send without a preflight.
    pub is_preflighted: bool,
    /// Whether the request used TLS, in which case the browser has verified the host name against the certificate.
    pub is_encrypted: bool,
}

/// Checks the host and origin of requests.
#[derive(Clone, Debug, Default)]
pub struct OriginGuard {
    names: Vec<String>,
    /// The names under which users open the console, if the operator has listed them.
    public_names: Vec<String>,
}

impl OriginGuard {
    /// Creates a guard that allows these host names in addition to IP addresses and `localhost`.
    pub fn new(names: impl IntoIterator<Item = String>) -> Self {
        Self {
            names: names.into_iter().map(|name| name.to_ascii_lowercase()).collect(),
            public_names: Vec::new(),
        }
    }

    /// Also allows these host names, and limits the pages behind a proxy to them.
    #[must_use]
    pub fn with_public_names(mut self, names: impl IntoIterator<Item = String>) -> Self {
        self.public_names = Self::new(names).names;
        self.names.extend(self.public_names.iter().cloned());
        self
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
            let through_proxy = if from.forwarded_host.is_some() {
                " A proxy should send the browser's host name in Host; in nginx: proxy_set_header Host $http_host."
            } else {
                ""
            };
            return Some(format!(
                "The host name '{name}' is not allowed on this port. Use an IP address, or add the name to \
                 CHRONIK_HTTP_HOSTS.{through_proxy}"
            ));
        }
        // Prefer `Sec-Fetch-Site`, because a proxy may have rewritten `Host`.
        match from.fetch_site {
            Some(site) => (!matches!(site, "same-origin" | "none")).then(|| CROSS_ORIGIN.to_owned()),
            None => (!self.is_own_page(from.origin?, from)).then(|| {
                format!("{CROSS_ORIGIN} Behind a proxy, forward the Host header as X-Forwarded-Host.")
            }),
        }
    }

    /// Whether `origin` is the console's own page.
    fn is_own_page(&self, origin: &str, from: Origin<'_>) -> bool {
        let Some((_, page)) = origin.split_once("://") else { return false };
        // Each proxy in a chain may append to the header.
        let forwarded_host = from.forwarded_host.and_then(|hosts| hosts.split(',').next()).map(str::trim);
        if from.host.into_iter().chain(forwarded_host).any(|host| host.eq_ignore_ascii_case(page)) {
            return true;
        }
        let name = without_port(page).to_ascii_lowercase();
        // Some proxies forward the name without the port.
        let is_expected = match forwarded_host {
            Some(host) => host.eq_ignore_ascii_case(&name),
            None => self.public_names.is_empty() || self.public_names.contains(&name),
        };
        from.is_preflighted && is_expected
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
                guard.rejection(Origin { host: Some(host), origin, fetch_site, ..Origin::default() });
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

    #[test]
    fn a_page_behind_a_proxy_is_recognized_without_fetch_metadata() {
        let is_accepted = |public_name: Option<&str>, forwarded_host, is_preflighted| {
            let guard = OriginGuard::default().with_public_names(public_name.map(str::to_owned));
            let (host, origin) = (Some("127.0.0.1:9644"), Some("http://kafka.example:8080"));
            guard
                .rejection(Origin { host, origin, forwarded_host, is_preflighted, ..Origin::default() })
                .is_none()
        };
        assert!(is_accepted(None, None, true) && !is_accepted(None, None, false));
        assert!(
            is_accepted(Some("Kafka.example"), None, true) && !is_accepted(Some("other.example"), None, true)
        );
        assert!(is_accepted(None, Some("kafka.example:8080, inner"), false));
        assert!(
            is_accepted(None, Some("kafka.example"), true)
                && !is_accepted(None, Some("kafka.example"), false)
        );
        assert!(!is_accepted(None, Some("other.example:8080"), true));
    }
}
