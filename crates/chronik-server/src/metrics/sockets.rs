//! Network metrics: connections, requests and the memory that they hold.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fmt;

use chronik_broker::{API_SPECS, RequestCounts};
use chronik_net::{ApiStats, Gauges, LATENCY_BOUNDS_US, OWN_API_KEYS, RequestStats};
use chronik_protocol::api::ApiKey;
use chronik_types::ErrorCode;

use super::exposition::Exposition;

/// The label for requests of unknown APIs.
const UNKNOWN: &str = "Unknown";

/// The maximum number of client libraries with a series. Those with the most connections are kept.
const LIBRARIES_MAX: usize = 20;
/// The maximum length of a library's name, and of its version.
const LIBRARY_CHARS_MAX: usize = 64;

/// Name, help and value of a family.
type Family = (&'static str, &'static str, fn(&ApiStats) -> u64);

pub(super) fn collect(
    into: &mut Exposition<'_>,
    stats: &RequestStats,
    sockets: Option<&Gauges>,
    counts: &RequestCounts,
) -> fmt::Result {
    let (accepted, refused) = stats.connections();
    into.counter("chronik_connections_accepted", "Client connections accepted.", accepted)?;
    into.counter(
        "chronik_connections_refused",
        "Client connections rejected by max.connections.per.ip or max.connections.",
        refused,
    )?;
    if let Some(sockets) = sockets {
        // Two sets of rules for the JMX exporter spell it differently.
        for name in [
            "kafka_server_socketservermetrics_connection_count",
            "kafka_server_socket_server_metrics_connection_count",
        ] {
            into.gauge(name, "Clients that are connected.", sockets.connection_count())?;
        }
        into.gauge(
            "chronik_request_memory_bytes",
            "Bytes of client requests in memory.",
            sockets.bytes_in_flight(),
        )?;
        into.gauge(
            "chronik_request_memory_max_bytes",
            "The budget for client requests (queued.max.request.bytes).",
            sockets.bytes_in_flight_max(),
        )?;
        into.gauge(
            "chronik_request_memory_waiting",
            "Connections that wait for request or response memory.",
            sockets.waiting_count(),
        )?;
        into.gauge(
            "chronik_request_uncommitted_bytes",
            "Bytes of requests that wait for replication.",
            sockets.uncommitted_bytes(),
        )?;
        into.gauge("chronik_response_memory_bytes", "Memory of unsent responses.", sockets.response_bytes())?;
        into.gauge(
            "chronik_response_memory_max_bytes",
            "The budget for unsent responses.",
            sockets.response_bytes_max(),
        )?;
    }
    collect_libraries(into, stats)?;
    collect_errors(into, counts)?;
    collect_requests(into, stats, counts)
}

fn collect_errors(into: &mut Exposition<'_>, counts: &RequestCounts) -> fmt::Result {
    let help = "Error codes in responses, one for each partition or other item. NONE means success.";
    into.counters("kafka_network_requestmetrics_errors", help, |sample| {
        for ((key, code), count) in &counts.errors {
            if let Some((api, error)) = ApiKey::from_key(*key).zip(ErrorCode::from_code(*code)) {
                sample(&[("request", api.name()), ("error", error.name())], *count)?;
            }
        }
        Ok(())
    })
}

fn collect_libraries(into: &mut Exposition<'_>, stats: &RequestStats) -> fmt::Result {
    let label = |text: &str| text.chars().take(LIBRARY_CHARS_MAX).collect::<String>();
    let mut counts: BTreeMap<(String, String), u64> = BTreeMap::new();
    for connection in stats.open() {
        if let Some(client) = connection.client_info().filter(|client| !client.software.is_empty()) {
            *counts.entry((label(&client.software), label(&client.version))).or_default() += 1;
        }
    }
    let mut counts: Vec<_> = counts.into_iter().collect();
    counts.sort_by_key(|(_, count)| Reverse(*count));
    into.gauges("chronik_clients", "Connections by client software name and version.", |sample| {
        counts.iter().take(LIBRARIES_MAX).try_for_each(|((software, version), count)| {
            sample(&[("software", software), ("version", version)], *count)
        })
    })
}

fn collect_requests(into: &mut Exposition<'_>, stats: &RequestStats, counts: &RequestCounts) -> fmt::Result {
    let api_keys = API_SPECS.iter().map(|spec| spec.api_key).chain(OWN_API_KEYS.filter_map(ApiKey::from_key));
    let apis: Vec<(&str, ApiStats)> = api_keys
        .map(|key| (key.name(), Some(key as i16)))
        .chain([(UNKNOWN, None)])
        .map(|(name, key)| (name, stats.of(key)))
        .filter(|(_, stats)| stats.requests > 0)
        .collect();
    let help = "Requests. A Fetch also counts as FetchConsumer or FetchFollower.";
    into.counters("kafka_network_requestmetrics_requests", help, |sample| {
        apis.iter().try_for_each(|(api, stats)| sample(&[("request", api)], stats.requests))?;
        sample(&[("request", "FetchConsumer")], counts.consumer_fetches)?;
        sample(&[("request", "FetchFollower")], counts.follower_fetches)
    })?;
    let counters: [Family; 3] = [
        ("chronik_requests_closed", "Requests that caused their connection to be closed.", |stats| {
            stats.closed
        }),
        ("chronik_request_bytes", "Bytes of requests.", |stats| stats.request_bytes),
        ("chronik_response_bytes", "Bytes of responses.", |stats| stats.response_bytes),
    ];
    for (name, help, value) in counters {
        into.counters(name, help, |sample| {
            apis.iter().try_for_each(|(api, stats)| sample(&[("request", api)], value(stats)))
        })?;
    }
    into.histograms(
        "chronik_request_duration_seconds",
        "Time from receiving a request to its response, including any wait for records.",
        |sample| {
            for (api, stats) in &apis {
                let bounds = LATENCY_BOUNDS_US.iter().map(|us| seconds(*us)).chain([f64::INFINITY]);
                let classes: Vec<(f64, u64)> = bounds.zip(stats.buckets).collect();
                sample(&[("request", api)], seconds(stats.latency_us), &classes)?;
            }
            Ok(())
        },
    )
}

#[expect(
    clippy::cast_precision_loss,
    reason = "a sum of microseconds is exact for 285 years, and approximate afterwards"
)]
fn seconds(us: u64) -> f64 {
    us as f64 / 1e6
}
