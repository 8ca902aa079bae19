//! Until when the certificates of listeners are valid, and who comes in without a proof while one is asked for.

use std::fmt;
use std::sync::Arc;

use chronik_net::Gauges;
use chronik_net::tls::LiveTls;

use super::NodeSources;
use super::exposition::Exposition;

pub(super) fn tell(
    into: &mut Exposition<'_>,
    sockets: Option<&Gauges>,
    certificates: &[Arc<LiveTls>],
) -> fmt::Result {
    if let Some(sockets) = sockets {
        into.counter(
            "chronik_connections_unsecured",
            "Clients that have not logged in although they can; they are refused once CHRONIK_SECURITY=transition is gone.",
            sockets.unsecured_count(),
        )?;
    }
    if certificates.is_empty() {
        return Ok(());
    }
    into.gauges(
        "chronik_tls_certificate_expiry_timestamp_seconds",
        "When the first certificate that a listener shows ends, in seconds since 1970.",
        |sample| {
            certificates
                .iter()
                .try_for_each(|tls| sample(&[("listener", tls.listener())], tls.expires_at_s()))
        },
    )?;
    into.gauges(
        "chronik_tls_certificate_refused",
        "Whether the files have a certificate that cannot be used, so that the one before it is shown on.",
        |sample| {
            certificates
                .iter()
                .try_for_each(|tls| sample(&[("listener", tls.listener())], i64::from(tls.is_refused())))
        },
    )
}

/// How many clients have logged in, and how many were refused.
pub(super) fn tell_logins(into: &mut Exposition<'_>, node: &NodeSources) -> fmt::Result {
    let counts = node.broker.login_counts();
    if counts.is_empty() {
        return Ok(());
    }
    into.counters("chronik_authentication", "Log-ins of clients, by how they came to end.", |sample| {
        counts.iter().try_for_each(|((mechanism, is_in), count)| {
            let result = if *is_in { "success" } else { "failure" };
            sample(&[("mechanism", mechanism.name()), ("result", result)], *count)
        })
    })
}
