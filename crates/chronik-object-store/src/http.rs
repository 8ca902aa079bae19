//! The HTTP client's endpoint, proxy and CA certificates.

use std::net::IpAddr;
use std::time::Duration;

use chronik_client::ProxyVariables;
use object_store::client::{HttpClient, HttpConnector, ReqwestConnector};
use object_store::{Certificate, ClientOptions};

use crate::Caller;
use crate::location::Provider;
use crate::settings::read_text;
use crate::variables::Variables;

/// How many idle connections are kept for each transfer that may be in flight. Each has a buffer of up to 400 KiB.
const IDLE_CONNECTIONS_PER_TRANSFER: usize = 2;
/// How long an idle connection is kept. S3 closes it after about 20 s.
const IDLE_TIMEOUT: Duration = Duration::from_secs(15);

/// A server that replaces the provider's own.
pub(crate) struct Endpoint {
    /// The variable that names it.
    pub(crate) variable: &'static str,
    /// Its URL, without a trailing slash.
    pub(crate) url: String,
    /// Whether it has no TLS.
    pub(crate) is_plain: bool,
    is_loopback: bool,
}

impl Endpoint {
    /// The configured endpoint, if there is one.
    pub(crate) fn find(provider: Provider, variables: &Variables) -> Result<Option<Self>, String> {
        let Some((variable, url)) = variables.first(provider.endpoint_variables()) else { return Ok(None) };
        if url.contains(['@', '?', '#']) {
            let credentials = provider.credential_variables();
            return Err(format!("{variable} must not contain credentials or a query; set {credentials}"));
        }
        let invalid = || format!("{variable} must be a URL such as https://host or http://host:9000");
        let (scheme, rest) = url.split_once("://").ok_or_else(invalid)?;
        let (scheme, rest) = (scheme.to_ascii_lowercase(), rest.trim_end_matches('/'));
        let authority = rest.split('/').next().unwrap_or_default();
        let (host, port) =
            authority.rsplit_once(':').filter(|_| !authority.ends_with(']')).unwrap_or((authority, "0"));
        if !["http", "https"].contains(&scheme.as_str())
            || host.is_empty()
            || port.parse::<u16>().is_err()
            || !rest.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._~:/[]%".contains(&byte))
        {
            return Err(invalid());
        }
        let is_loopback = host.eq_ignore_ascii_case("localhost")
            || host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok_and(|address| address.is_loopback());
        Ok(Some(Self {
            variable,
            url: format!("{scheme}://{rest}"),
            is_plain: scheme == "http",
            is_loopback,
        }))
    }
}

/// The client's options, before the provider's variables override them.
pub(crate) fn options(
    provider: Provider,
    endpoint: Option<&Endpoint>,
    variables: &Variables,
    caller: Caller,
) -> Result<ClientOptions, String> {
    let is_plain = endpoint.is_some_and(|endpoint| endpoint.is_plain);
    let forbids_http = |(name, _): &(&str, &str)| name.ends_with("_ALLOW_HTTP") && !variables.is_true(name);
    if let Some((name, _)) = variables.of(provider).find(forbids_http).filter(|_| is_plain) {
        return Err(format!("{name} forbids an endpoint without TLS; remove it, or use https://"));
    }
    let mut options = ClientOptions::new()
        // A deadline covers the whole operation, and depends on its size.
        .with_timeout_disabled()
        // A Google key file can name an endpoint too.
        .with_allow_http(is_plain || provider == Provider::Google)
        .with_pool_max_idle_per_host(IDLE_CONNECTIONS_PER_TRANSFER * caller.transfers_max())
        .with_pool_idle_timeout(IDLE_TIMEOUT);
    let proxy = ProxyVariables::read(!is_plain, &|name| variables.get(name).map(str::to_owned));
    if variables.of(provider).any(|(name, _)| name.ends_with("_PROXY_URL")) {
        options = options.with_proxy_excludes(ProxyVariables::LOCAL_HOSTS);
    } else if let Some(endpoint) = endpoint.filter(|endpoint| endpoint.is_loopback) {
        // The library ignores the proxy variables only if it is given a proxy. This one applies to no host.
        options = options.with_proxy_url(&endpoint.url).with_proxy_excludes(ProxyVariables::ALL_HOSTS);
    } else if let Some(proxy) = proxy {
        options = options.with_proxy_url(proxy.url).with_proxy_excludes(proxy.excluded);
    }
    if let Some(path) = variables.get("AWS_CA_BUNDLE").filter(|_| provider == Provider::S3 && !is_plain) {
        let pem =
            read_text(path).map_err(|error| format!("cannot read the file in AWS_CA_BUNDLE: {error}"))?;
        let certificates =
            Certificate::from_pem_bundle(pem.as_bytes()).ok().filter(|found| !found.is_empty());
        let certificates =
            certificates.ok_or("the file in AWS_CA_BUNDLE has no valid certificates in PEM format")?;
        options = certificates.into_iter().fold(options, ClientOptions::with_root_certificate);
    }
    Ok(options)
}

/// Creates HTTP clients.
#[derive(Debug)]
pub(crate) struct Connector {
    /// Whether the endpoint has no TLS, so that the client must also work without the system's CA certificates.
    pub(crate) is_plain: bool,
}

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let connector = ReqwestConnector::default();
        match connector.connect(options) {
            Err(_) if self.is_plain => connector.connect(&options.clone().with_no_system_certificates(true)),
            result => result,
        }
    }
}
