//! Prepares the process for a node: memory, logging, signals, limits, the network runtime and telemetry.

use std::error::Error;
use std::io;
use std::path::Path;
use std::sync::Arc;

use chronik_metadata::MetadataLog as _;
use chronik_net::{Clock, Limits, blocking};
use chronik_types::log_event::PROGRESS;
use tokio::runtime::Runtime;
use tokio::sync::mpsc;

use super::LOGGER;
use super::banner::log_configuration;
use super::ports::Ports;
use crate::config::Config;
use crate::logging::{self, ProcessLoggers};
use crate::memory::{self, MemoryLimits};
use crate::metrics::{Host, Telemetry};
use crate::os::signals::{self, Stop};
use crate::os::{allocator, supervisor, system};
use crate::threads::{AuditWriter, OnFailure, OnPanic};

/// Reads of record data may take this fraction of the blocking threads. The others replace network threads that wait
/// for an index or a batch header.
const COLD_READS_DIVISOR: usize = 4;

/// The resources of the whole process.
pub(super) struct Setup {
    pub(super) clock: Clock,
    pub(super) loggers: ProcessLoggers,
    pub(super) open_files_max: Option<u64>,
    pub(super) blocking_threads: usize,
    pub(super) on_failure: OnFailure,
    pub(super) on_panic: OnPanic,
}

impl Setup {
    /// Prepares the process. Signals and failures go to `stop_sender`.
    pub(super) fn start(
        config: &mut Config,
        stop_sender: mpsc::UnboundedSender<Stop>,
    ) -> Result<Self, Box<dyn Error>> {
        system::grow_descriptor_table();
        let memory_limits = MemoryLimits::detect();
        let memory_source = fit_to_memory(config, &memory_limits);
        let clock = Clock::start();
        let loggers = logging::start(&config.log, config.log_format, clock)?;
        log_configuration(config, memory_source);
        signals::start(stop_sender.clone())?;
        let open_files_max = system::raise_open_files_limit();
        supervisor::attach()?;
        let blocking_threads = memory_limits.blocking_threads(config.memory().total);
        let (on_failure, on_panic) = failure_handlers(stop_sender);
        Ok(Self { clock, loggers, open_files_max, blocking_threads, on_failure, on_panic })
    }

    /// Starts the runtime for client connections.
    pub(super) fn start_network_runtime(&self, config: &Config) -> io::Result<Runtime> {
        let runtime = blocking::start_runtime("network", config.network_threads(), self.blocking_threads)?;
        chronik_log::set_lock_waiter(|wait| blocking::brief(wait));
        runtime.spawn(memory::trim_near_limit(config.memory().total));
        Ok(runtime)
    }

    /// Starts the metrics, the audit log and the reloading of certificates. Dropping the writer logs the stop event.
    pub(super) fn start_telemetry(
        &self,
        config: &Config,
        runtime: &Runtime,
        ports: &Ports,
        data_dir: &Path,
    ) -> Result<(Arc<Telemetry>, Option<AuditWriter>), Box<dyn Error>> {
        let (clock, certificates) = (self.clock, ports.listeners.certificates());
        let telemetry = Telemetry::new(clock, config.network_threads());
        let weak = Arc::downgrade(&telemetry);
        let cluster_id = move || Some(weak.upgrade()?.node()?.metadata.image().cluster_id()?.to_owned());
        let audit = config
            .audit_log
            .as_deref()
            .map(|path| AuditWriter::start(path, config.node_id, clock, cluster_id))
            .transpose()?;
        if let Some(audit) = &audit {
            telemetry.set_audit_log(Arc::clone(&audit.log));
        }
        let host = Host::new(data_dir, &ports.sockets, &config.listener_settings()?, config.memory());
        if let Some(token) = config.token_for_metrics() {
            telemetry.set_token(token);
        }
        telemetry.set_host(host, runtime.metrics());
        for certificate in certificates.iter().chain(&ports.security.certificates) {
            runtime.spawn(Arc::clone(certificate).follow(clock));
        }
        telemetry.set_certificates(certificates);
        Ok((telemetry, audit))
    }

    /// The limits of the Kafka listeners at startup.
    pub(super) fn listener_limits(&self, config: &Config) -> Limits {
        let mut limits = config.limits(self.open_files_max);
        limits.cold_reads_max = self.blocking_threads.div_ceil(COLD_READS_DIVISOR);
        limits
    }
}

/// Sizes the settings and the allocator for the available memory, before any thread starts. Returns the name of the
/// limit that applies.
pub(super) fn fit_to_memory(config: &mut Config, limits: &MemoryLimits) -> &'static str {
    let threads = config.num_network_threads.unwrap_or_else(system::core_count);
    let (available_bytes, limit_name) = limits.available(threads.max(memory::LIMITED_BLOCKING_THREADS_MAX));
    let source = if config.memory_bytes.is_some() { "memory.bytes" } else { limit_name };
    if config.memory_bytes.is_some_and(|bytes| available_bytes < bytes) {
        let written = config.values.written("memory.bytes");
        config.values.warn(format!(
            "{written} is more than the {} MiB that {limit_name} allows, so this node may run out of memory; lower it",
            available_bytes / memory::MIB
        ));
    }
    config.fit_to_memory(available_bytes);
    allocator::configure(config.memory().total, limits.address_space_bytes(), threads);
    source
}

/// Returns the callbacks with which a failed or panicked component starts a shutdown.
fn failure_handlers(stops: mpsc::UnboundedSender<Stop>) -> (OnFailure, OnPanic) {
    let on_failure: OnFailure = Arc::new(move || {
        if stops.send(Stop::Failed).is_err() {
            tracing::debug!(target: LOGGER, "The process is already shutting down");
        }
    });
    let failed = Arc::clone(&on_failure);
    let on_panic: OnPanic = Arc::new(move |name, text| {
        tracing::error!(
            name: PROGRESS,
            target: LOGGER,
            "Thread '{name}' panicked; shutting down because this node depends on it: {text}"
        );
        failed();
    });
    (on_failure, on_panic)
}
