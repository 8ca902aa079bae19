//! The part of a start that only reads: it loads every file that the settings name, and logs the warnings about them.
//! `chronik-server check` runs it too, so a check that needs no port and no write belongs here.

use std::error::Error;

use chronik_broker::node::METADATA_DIR;
use chronik_metadata::Roles;
use chronik_net::Clock;
use chronik_types::log_event::PROGRESS;

use super::LOGGER;
use crate::config::{Config, ExternalListeners};
use crate::http::{ConsoleSettings, RegistryPort};
use crate::listeners::Listeners;
use crate::peers::NodeSecurity;
use crate::threads::check_kerberos;

/// What the settings name, loaded.
pub(super) struct Loaded {
    pub(super) security: NodeSecurity,
    pub(super) listeners: Listeners,
    pub(super) console: ConsoleSettings,
}

/// Returns all errors, of which there is at least one.
pub(super) fn run(
    config: &mut Config,
    open_files_max: Option<u64>,
    clock: Clock,
) -> Result<Loaded, Vec<Box<dyn Error>>> {
    let warnings = [config.ineffective_settings(), config.ignored_data()].concat();
    for warning in warnings.into_iter().chain(unreachable_connection_limit(config, open_files_max)) {
        tracing::warn!(name: PROGRESS, target: LOGGER, "{warning}");
    }
    let mut errors = Vec::new();
    let secured =
        NodeSecurity::open(config).and_then(|security| Ok((Listeners::open(config, &security)?, security)));
    let secured = secured.map_err(|error| errors.push(error));
    let console = ConsoleSettings::load(config).map_err(|error| errors.push(error.into()));
    if let Ok((listeners, _)) = &secured {
        for certificate in listeners.all_certificates() {
            certificate.warn_of_validity(clock);
        }
    }
    for listener in config.all_listener_settings().unwrap_or_default() {
        for warning in &listener.warnings {
            tracing::warn!(target: "chronik_server::node", "Listener {}: {warning}", listener.shown);
        }
        let dir = config.data_dir.join(METADATA_DIR);
        errors.extend(listener.kerberos.and_then(|it| check_kerberos(&listener.shown, &it, &dir).err()));
    }
    RegistryPort::warn_of_excluded_clients(config);
    errors.extend(check_ports(config).err().map(Box::from));
    match (secured, console) {
        (Ok((listeners, security)), Ok(console)) if errors.is_empty() => {
            Ok(Loaded { security, listeners, console })
        }
        _ => Err(errors),
    }
}

fn unreachable_connection_limit(config: &Config, open_files_max: Option<u64>) -> Option<String> {
    let (wanted, possible) = (config.max_connections, config.file_shares(open_files_max).clients);
    (possible < wanted && wanted != chronik_config::DEFAULTS.max_connections).then(|| {
        format!(
            "{} is '{wanted}', but the limit on open files allows only {possible} connections; raise that limit \
             (ulimit -n)",
            config.values.written("max.connections")
        )
    })
}

/// Rejects two settings that name the same address. Binding it would blame another process.
fn check_ports(config: &Config) -> Result<(), String> {
    let bind = &config.bind.0;
    let external = config.external_listeners.iter().flat_map(ExternalListeners::as_slice);
    let mut ports: Vec<_> =
        external.map(|it| ("external.listeners", it.bind.as_ref().unwrap_or(bind), it.port)).collect();
    ports.extend((config.roles() != Roles::Controller).then_some(("kafka.port", bind, config.kafka_port)));
    ports.extend(
        config.http_port.map(|port| ("http.port", config.http_bind.as_ref().map_or(bind, |it| &it.0), port)),
    );
    ports.extend(match &config.kraft {
        Some(kraft) if kraft.starts_alone || kraft.is_raft_port_free_to_change => None,
        Some(kraft) => Some(("raft.port", &kraft.raft_bind, kraft.raft_port)),
        None => config.own_address.as_ref().map(|_| ("raft.port", bind, config.raft_port)),
    });
    while let Some((name, host, port)) = ports.pop() {
        if let Some((other, ..)) = ports.iter().find(|it| port != 0 && (it.1, it.2) == (host, port)) {
            let (one, other) = (config.values.written(name), config.values.written(other));
            return Err(format!("{one} and {other} both use port {port}; give each a port of its own"));
        }
    }
    Ok(())
}
