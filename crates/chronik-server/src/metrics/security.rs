//! Security metrics: certificate expiry, authentications and unauthenticated connections.

use std::fmt;
use std::sync::Arc;

use chronik_net::Gauges;
use chronik_net::tls::LiveTls;

use super::NodeSources;
use super::exposition::Exposition;

pub(super) fn collect(
    into: &mut Exposition<'_>,
    sockets: Option<&Gauges>,
    certificates: &[Arc<LiveTls>],
) -> fmt::Result {
    if let Some(sockets) = sockets {
        into.counter(
            "chronik_connections_unsecured",
            "Clients without authentication or TLS that will be rejected once CHRONIK_SECURITY=transition is removed.",
            sockets.unsecured_count(),
        )?;
    }
    into.gauges(
        "chronik_tls_certificate_expiry_timestamp_seconds",
        "The expiry time of a listener's first certificate, in seconds since 1970.",
        |sample| {
            certificates
                .iter()
                .try_for_each(|tls| sample(&[("listener", tls.listener())], tls.expires_at_s()))
        },
    )?;
    into.gauges(
        "chronik_tls_certificate_refused",
        "1 if the certificate on disk is unusable, so that the previous one is still served.",
        |sample| {
            certificates.iter().try_for_each(|tls| {
                sample(&[("listener", tls.listener())], i64::from(tls.has_reload_failed()))
            })
        },
    )
}

/// Writes the counts of successful and failed authentications.
pub(super) fn collect_authentications(into: &mut Exposition<'_>, node: &NodeSources) -> fmt::Result {
    let counts = node.broker.authentication_counts();
    if counts.is_empty() {
        return Ok(());
    }
    into.counters("chronik_authentication", "Client authentications, by outcome.", |sample| {
        counts.iter().try_for_each(|((mechanism, succeeded), count)| {
            let result = if *succeeded { "success" } else { "failure" };
            sample(&[("mechanism", mechanism.name()), ("result", result)], *count)
        })
    })
}
