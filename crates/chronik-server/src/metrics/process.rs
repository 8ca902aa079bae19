//! Process metrics: version, start time and resource usage.

use std::fmt;

use chronik_disk::DiskState;

use super::Telemetry;
use super::exposition::Exposition;
use crate::health::Phase;
use crate::logging;
use crate::os::system;

pub(super) fn collect(into: &mut Exposition<'_>, telemetry: &Telemetry) -> fmt::Result {
    into.gauges("chronik_build_info", "1 for the running version and commit.", |sample| {
        sample(
            &[("version", env!("CARGO_PKG_VERSION")), ("commit", chronik_cli::commit().unwrap_or("unknown"))],
            1_u64,
        )
    })?;
    into.gauge("chronik_build_optimized", "1 for a release build.", u64::from(chronik_cli::IS_OPTIMIZED))?;
    let is_serving = telemetry.health.phase() == Phase::Serving;
    into.gauge("chronik_serving", "1 once clients are served.", u64::from(is_serving))?;
    let is_ready = telemetry.health.unready_reason(telemetry.node()).is_none();
    into.gauge("chronik_ready", "1 while /health/ready succeeds.", u64::from(is_ready))?;
    into.gauges(
        "chronik_metadata_age_seconds",
        "Time since the quorum has confirmed the metadata from which this node reports the cluster.",
        |sample| {
            let age_ms = telemetry.node().and_then(|node| node.broker.metadata_age_ms());
            age_ms.map_or(Ok(()), |age_ms| sample(&[], seconds(age_ms)))
        },
    )?;
    for (name, help, state) in [
        ("chronik_disk_full", "1 while writes fail for lack of disk space.", DiskState::Full),
        ("chronik_disk_stalled", "1 while the disk makes no progress.", DiskState::Stalled),
    ] {
        into.gauge(name, help, u64::from(telemetry.disk_state() == state))?;
    }
    let (recovered, to_recover) = telemetry.health.recovery();
    into.gauge("chronik_recovery_partitions", "Partitions that had to be recovered at start.", to_recover)?;
    into.gauge("chronik_recovery_partitions_done", "Partitions recovered so far at startup.", recovered)?;

    into.counter(
        "chronik_log_lines_dropped",
        "Log lines dropped because standard output was blocked.",
        logging::dropped_line_count(),
    )?;
    let now = telemetry.clock.now();
    let started_ms = u64::try_from(now.wall.get()).unwrap_or(0).saturating_sub(now.monotonic.0);
    into.gauge(
        "process_start_time_seconds",
        "When the process started, in seconds since 1970.",
        seconds(started_ms),
    )?;
    let usage = system::usage();
    if let Some(cpu_ms) = usage.cpu_ms {
        into.counters("process_cpu_seconds", "Processor time used.", |sample| sample(&[], seconds(cpu_ms)))?;
    }
    let gauges = [
        ("process_resident_memory_bytes", "Resident memory.", usage.resident_bytes),
        ("process_virtual_memory_bytes", "Memory mapped.", usage.virtual_bytes),
        ("process_threads", "Threads.", usage.thread_count),
        ("process_open_fds", "Open file descriptors.", usage.open_file_count),
        ("process_max_fds", "The limit on open file descriptors.", usage.open_files_max),
    ];
    for (name, help, value) in gauges {
        if let Some(value) = value {
            into.gauge(name, help, value)?;
        }
    }
    Ok(())
}

#[expect(
    clippy::cast_precision_loss,
    reason = "milliseconds since 1970 are exact for the next 280,000 years"
)]
pub(super) fn seconds(ms: u64) -> f64 {
    ms as f64 / 1e3
}
