//! Selects the proxy for a request to another service, from `HTTPS_PROXY`, `HTTP_PROXY`, `ALL_PROXY` and `NO_PROXY`.
//!
//! The bucket's HTTP library matches hosts with the same code. Requests to nodes never use a proxy.

use hyper_util::client::proxy::matcher::{Intercept, Matcher};
use ureq::http::Uri;

/// The proxy that environment variables name for a scheme.
pub struct ProxyVariables {
    /// The variable that has the URL.
    pub variable: &'static str,
    /// It may contain credentials.
    pub url: String,
    /// The hosts that are reached directly, separated by commas.
    pub excluded: String,
}

impl ProxyVariables {
    /// The hosts that no proxy can reach: this machine, and the services that give it credentials.
    pub const LOCAL_HOSTS: &str = "localhost,127.0.0.0/8,::1,169.254.0.0/16,metadata.google.internal";
    /// Matches every host.
    pub const ALL_HOSTS: &str = "*,0.0.0.0/0,::/0";

    /// Reads the variables with `get`. Empty ones count as unset, and lower case takes precedence.
    pub fn read(is_https: bool, get: &dyn Fn(&str) -> Option<String>) -> Option<Self> {
        let first = |names: [&'static str; 2]| {
            names.into_iter().find_map(|name| {
                Some((name, get(name)?.trim().to_owned())).filter(|(_, value)| !value.is_empty())
            })
        };
        let for_scheme = if is_https { ["https_proxy", "HTTPS_PROXY"] } else { ["http_proxy", "HTTP_PROXY"] };
        let (variable, url) = first(for_scheme).or_else(|| first(["all_proxy", "ALL_PROXY"]))?;
        let (_, listed) = first(["no_proxy", "NO_PROXY"]).unwrap_or_default();
        let listed = if listed == "*" { Self::ALL_HOSTS } else { &listed };
        Some(Self { variable, url, excluded: format!("{},{listed}", Self::LOCAL_HOSTS) })
    }

    /// Whether requests for a URL go through the proxy.
    pub(crate) fn covers(&self, target: &Uri) -> bool {
        Matcher::builder().all("proxy").no(&self.excluded).build_lossy().intercept(target).is_some()
    }

    /// The proxy's URL and credentials, unless that URL is invalid.
    pub(crate) fn server(&self, target: &Uri) -> Option<Intercept> {
        Matcher::builder().all(&self.url).build_lossy().intercept(target)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn proxy_depends_on_the_scheme_and_skips_excluded_and_local_hosts() {
        for (variables, url, expected) in [
            ("HTTPS_PROXY=a", "https://id.test", Some("HTTPS_PROXY")),
            ("HTTPS_PROXY=a", "http://id.test", None),
            ("HTTP_PROXY=a http_proxy=b", "http://id.test", Some("http_proxy")),
            ("https_proxy= ALL_PROXY=a", "https://id.test", Some("ALL_PROXY")),
            ("ALL_PROXY=a", "http://localhost:1", None),
            ("ALL_PROXY=a", "https://[::1]", None),
            ("ALL_PROXY=a NO_PROXY=x,.test", "https://id.test", None),
            ("ALL_PROXY=a NO_PROXY=d.test", "https://id.test", Some("ALL_PROXY")),
            ("ALL_PROXY=a no_proxy=192.0.2.0/24", "https://192.0.2.7", None),
            ("ALL_PROXY=a NO_PROXY=*", "https://192.0.2.7", None),
        ] {
            let get = |name: &str| {
                variables
                    .split(' ')
                    .find_map(|it| it.strip_prefix(name)?.strip_prefix('='))
                    .map(str::to_owned)
            };
            let proxy = ProxyVariables::read(url.starts_with("https"), &get);
            let used = proxy.filter(|it| it.covers(&url.parse().unwrap())).map(|it| it.variable);
            assert_eq!(used, expected, "{variables} {url}");
        }
    }
}
