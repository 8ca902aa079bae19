//! Who may ask: only pages of the console itself, and programs.
//!
//! A console on the loopback address may have no log-in, and every web page that its user opens can send requests there. Such a page
//! must not read what the console shows. Browsers say who asks, and a page cannot change that; a page whose own name is made to
//! point to 127.0.0.1 (DNS rebinding) is known by that name, which stands in `Host`.

use std::net::IpAddr;

/// What a browser says of who asks.
#[derive(Clone, Copy, Debug, Default)]
pub struct Origin<'a> {
    /// `Host`: the name by which the console was reached.
    pub host: Option<&'a str>,
    /// `Origin`: the page, where the browser tells.
    pub origin: Option<&'a str>,
    /// `Sec-Fetch-Site`: how the page and the console belong together.
    pub fetch_site: Option<&'a str>,
    /// Whether the request came over TLS. The browser has checked the name against the certificate then.
    pub is_encrypted: bool,
}

/// Tells the console's own pages from others.
#[derive(Clone, Debug, Default)]
pub struct Guard {
    names: Vec<String>,
}

impl Guard {
    /// With the names by which the console may be reached, beside addresses and `localhost`.
    pub fn new(names: impl IntoIterator<Item = String>) -> Self {
        Self { names: names.into_iter().map(|name| name.to_ascii_lowercase()).collect() }
    }

    /// Why a request is refused; `None` where it is not.
    pub fn refusal(&self, from: Origin<'_>) -> Option<String> {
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
                "This port does not answer to the name '{name}'. Use an address, or name it in CHRONIK_HTTP_HOSTS."
            ));
        }
        // The browser's own verdict comes first: a proxy may have changed `Host`.
        let is_foreign = match from.fetch_site {
            Some(site) => !matches!(site, "same-origin" | "none"),
            None => from.origin.is_some_and(|origin| {
                origin.split_once("://").is_none_or(|(_, page)| !page.eq_ignore_ascii_case(host))
            }),
        };
        is_foreign.then(|| "Pages of other origins may not read this.".to_owned())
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
    fn only_own_pages_and_programs_are_answered() {
        let guard = Guard::new(["Kafka.example".to_owned()]);
        let check = |host: &str, origin: Option<&str>, fetch_site: Option<&str>, is_answered: bool| {
            let refusal = guard.refusal(Origin { host: Some(host), origin, fetch_site, is_encrypted: false });
            assert_eq!(refusal.is_none(), is_answered, "{host} {origin:?} {fetch_site:?}: {refusal:?}");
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
