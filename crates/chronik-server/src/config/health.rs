//! Determines the URL that `chronik-server health` checks: that of the node that the same settings would start.
//!
//! Only the settings of the HTTP port are read, so an invalid setting that would prevent a start does not prevent
//! checking a running node.

use std::net::IpAddr;

use chronik_client::FileReader;
use chronik_config::Host;

use super::load::ConfigError;
use super::sources::{Environment, Flags, Scope, read_values};
use super::{CONFIG_VARIABLE, PROPERTIES_VARIABLE};
use crate::http_client::Url;

/// The port to check if none is configured. The examples and the container image use it.
const DEFAULT_HTTP_PORT: u16 = 9644;

/// The settings that locate the HTTP port. Kafka's `listeners` also sets `bind`.
pub(super) const SETTINGS: [&str; 3] = ["http.port", "http.bind", "bind"];
/// The settings that the health command reads.
const SCOPE: Scope = Scope::Only(&[
    "http.port",
    "http.bind",
    "bind",
    "listeners",
    "advertised.listeners",
    "controller.listener.names",
    "listener.security.protocol.map",
]);

/// The URL to check, derived from flags, variables and files.
pub(super) fn url(
    flags: Flags,
    mut environment: Environment,
    read: FileReader<'_>,
) -> Result<Url, ConfigError> {
    let values = if let Ok(values) = read_values(&flags, &environment, read, SCOPE) {
        values
    } else {
        // The files may have become invalid after the running node read them.
        let flags = Flags { settings: flags.settings, ..Flags::default() };
        environment.retain(|name| {
            name.starts_with("CHRONIK_") && ![CONFIG_VARIABLE, PROPERTIES_VARIABLE].contains(&name)
        });
        read_values(&flags, &environment, &mut |_| Err(std::io::ErrorKind::NotFound.into()), SCOPE)?
    };
    let port: Option<u16> = values.parse("http.port")?;
    let own_host: Option<Host> = values.parse("http.bind")?;
    let host = match own_host {
        Some(host) => host,
        None => values.parse("bind")?,
    };
    let url = format!("http://{}:{}/health/ready", reachable(&host.0), port.unwrap_or(DEFAULT_HTTP_PORT));
    url.parse().map_err(ConfigError::Arguments)
}

/// The host at which this machine reaches a listener bound to `host`. A wildcard address maps to loopback.
fn reachable(host: &str) -> String {
    match host.parse::<IpAddr>() {
        Ok(address) if address.is_unspecified() => "localhost".to_owned(),
        Ok(IpAddr::V6(address)) => format!("[{address}]"),
        Ok(IpAddr::V4(_)) | Err(_) => host.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use std::ffi::OsString;

    use crate::config::{Command, load};

    /// The URL that `chronik-server health` checks, given these arguments, variables and file.
    fn checked_url(arguments: &[&str], variables: &[(&str, &str)], file: &str) -> String {
        let arguments = ["chronik-server", "health"].iter().chain(arguments).map(OsString::from);
        let variables = variables.iter().map(|(name, value)| (name.into(), value.into()));
        match load(arguments, variables, |_| Ok(file.as_bytes().to_owned())) {
            Ok(Command::Health(url)) => url.to_string(),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn checks_the_configured_http_address() {
        let ready = |authority: &str| format!("http://{authority}/health/ready");
        let port = ("CHRONIK_HTTP_PORT", "81");
        assert_eq!(checked_url(&[], &[], ""), ready("localhost:9644"));
        assert_eq!(checked_url(&[], &[port], ""), ready("localhost:81"));
        assert_eq!(checked_url(&[], &[("CHRONIK_HTTP_PORT", "")], ""), ready("localhost:9644"));
        for (bind, host) in [
            ("127.0.0.9", "127.0.0.9"),
            ("0.0.0.0", "localhost"),
            ("::", "localhost"),
            ("[::1]", "[::1]"),
            ("node1", "node1"),
        ] {
            assert_eq!(
                checked_url(&[], &[port, ("CHRONIK_HTTP_BIND", bind)], ""),
                ready(&format!("{host}:81"))
            );
            assert_eq!(checked_url(&["--http-bind", bind], &[port], ""), ready(&format!("{host}:81")));
            // Without `http.bind`, the port listens on the clients' address.
            assert_eq!(checked_url(&[], &[port, ("CHRONIK_BIND", bind)], ""), ready(&format!("{host}:81")));
            let file = format!("http.port = 82\nhttp.bind = \"{bind}\"");
            assert_eq!(checked_url(&["--config", "f"], &[], &file), ready(&format!("{host}:82")));
            assert_eq!(
                checked_url(&[], &[port, ("CHRONIK_CONFIG", "f")], &file),
                ready(&format!("{host}:81"))
            );
        }
        let both = [("CHRONIK_BIND", "127.0.0.1"), ("CHRONIK_HTTP_BIND", "127.0.0.2")];
        assert_eq!(checked_url(&["--http-port=83"], &both, ""), ready("127.0.0.2:83"));
        assert_eq!(checked_url(&["--url", "http://h:1"], &both, ""), ready("h:1"));
    }

    #[test]
    fn the_in_sync_flag_selects_its_route() {
        assert_eq!(checked_url(&["--in-sync"], &[], ""), "http://localhost:9644/health/in-sync");
        assert_eq!(checked_url(&["--in-sync", "--url", "http://h:1"], &[], ""), "http://h:1/health/in-sync");
    }

    #[test]
    fn unrelated_invalid_settings_are_ignored() {
        let others = [("CHRONIK_NO_SUCH_SETTING", "1"), ("CHRONIK_CLUSTER_ENABLED", "true")];
        assert_eq!(checked_url(&[], &others, ""), "http://localhost:9644/health/ready");
    }
}
