//! Keeps former logger names working.
//!
//! A logger's name is a module path, so moving a module renames its logger. A level set for a former name, or for one
//! of its parents, still applies to the lines that the module logs under its current name.

use tracing_subscriber::filter::{LevelFilter, Targets};

/// Former and current module paths. Add a row whenever a module that logs is moved or renamed.
const RENAMED: &[(&str, &str)] = &[
    ("chronik_broker::api::config_lines", "chronik_broker::api::config_audit"),
    ("chronik_broker::api::fetch::read", "chronik_broker::partition_reader"),
    ("chronik_broker::cluster::link", "chronik_broker::cluster::channel"),
    ("chronik_broker::contact", "chronik_broker::quorum_lease"),
    ("chronik_broker::controller::duties", "chronik_broker::controller::initialization"),
    ("chronik_broker::controller::moves", "chronik_broker::controller::reassignments"),
    ("chronik_broker::last_life", "chronik_broker::registration_file"),
    ("chronik_broker::login", "chronik_broker::authentication"),
    ("chronik_broker::partition::copy_sync", "chronik_broker::partition::initial_sync"),
    ("chronik_broker::partition::replication", "chronik_broker::partition::follower"),
    ("chronik_broker::partition::replication", "chronik_broker::partition::isr_batcher"),
    ("chronik_broker::replication::copies", "chronik_broker::replication::initial_syncs"),
    ("chronik_broker::replication::lane", "chronik_broker::replication::channel"),
    ("chronik_broker::replication::peer", "chronik_broker::peer"),
    ("chronik_broker::rights", "chronik_broker::authorization"),
    ("chronik_broker::shares::read", "chronik_broker::partition_reader"),
    ("chronik_broker::transactions::orphans", "chronik_broker::transactions::hanging"),
    ("chronik_coordinator::api", "chronik_coordinator::group::api"),
    ("chronik_coordinator::coordinator", "chronik_coordinator::group::coordinator"),
    ("chronik_coordinator::group", "chronik_coordinator::group::classic"),
    ("chronik_log::mover", "chronik_log::dirs::mover"),
    ("chronik_log::placement", "chronik_log::dirs::placement"),
    ("chronik_log::startup::several", "chronik_log::dirs::opening"),
    ("chronik_node", "chronik_broker::node"),
    ("chronik_node::entry", "chronik_broker::node::startup"),
    ("chronik_node::exit", "chronik_broker::node::shutdown"),
    ("chronik_server::foreign", "chronik_server::os::foreign_data"),
    ("chronik_server::loggers", "chronik_server::logging::loggers"),
    ("chronik_server::net", "chronik_net"),
    ("chronik_server::net::entrance", "chronik_net::listener_security"),
    ("chronik_server::net::lobby", "chronik_net::admission_queue"),
    ("chronik_server::net::log_gate", "chronik_net::log_rate_limiter"),
    ("chronik_server::peers::meeting", "chronik_server::peers::checks"),
    ("chronik_server::peers::meeting", "chronik_server::peers::validation"),
    ("chronik_server::system", "chronik_server::os::system"),
    ("chronik_server::tls", "chronik_net::tls"),
    // Kafka's names, which runbooks use.
    ("kafka.authorizer.logger", "audit"),
    ("kafka.request.logger", "requests"),
];

/// Whether a module or crate was once called `name`.
pub(super) fn is_former_name(name: &str) -> bool {
    RENAMED.iter().any(|(former, _)| *former == name)
}

/// Adds the directives that apply the levels of former names to the current names.
pub(super) fn expand(filter: &Targets) -> Targets {
    let mut expanded = filter.clone();
    for (former, current) in RENAMED {
        let submodules = filter.iter().filter_map(|(name, _)| name.strip_prefix(former));
        for rest in submodules.chain([""]) {
            let target = format!("{current}{rest}");
            let level = effective_level(filter, &target);
            expanded = expanded.with_target(target, level);
        }
    }
    expanded
}

/// The level of `target`: that of its nearest configured ancestor, under its current or its former name. If both are
/// equally near, the current name wins.
pub(super) fn effective_level(filter: &Targets, target: &str) -> LevelFilter {
    let former = former_names(target);
    let nearest = [target].into_iter().chain(former.iter().map(String::as_str)).filter_map(|name| {
        // Like `Targets`, match by string prefix and prefer the longest.
        let matches = filter.iter().filter_map(|(prefix, level)| Some((name.strip_prefix(prefix)?, level)));
        matches.min_by_key(|(rest, _)| rest.len())
    });
    let nearest = nearest.min_by_key(|(rest, _)| rest.matches("::").count());
    nearest.map(|(_, level)| level).or(filter.default_level()).unwrap_or(LevelFilter::OFF)
}

/// There are several if modules were merged.
fn former_names(target: &str) -> Vec<String> {
    let rows = RENAMED.iter().filter_map(|(former, current)| Some((former, target.strip_prefix(current)?)));
    let shortest = rows.clone().map(|(_, rest)| rest.len()).min();
    rows.filter(|(_, rest)| Some(rest.len()) == shortest)
        .map(|(former, rest)| format!("{former}{rest}"))
        .collect()
}

#[cfg(test)]
mod tests {
    use tracing::Level;

    use super::*;

    fn logs_debug(filter: &str, target: &str) -> bool {
        expand(&filter.parse().unwrap()).would_enable(target, &Level::DEBUG)
    }

    #[test]
    fn every_former_name_enables_and_disables_its_module() {
        for (former, current) in RENAMED {
            assert!(logs_debug(&format!("info,{former}=debug"), current), "{former}");
            assert!(!logs_debug(&format!("debug,{former}=off"), current), "{former}");
        }
    }

    #[test]
    fn nearest_configured_ancestor_decides() {
        for (filter, target, expected) in [
            ("chronik_server=debug", "chronik_net::listener", true),
            ("chronik_server=debug,chronik_net=warn", "chronik_net::listener", false),
            ("chronik_server::net::listener=debug,chronik_net=warn", "chronik_net::listener", true),
            ("chronik_server::net::listener=debug", "chronik_net::connection", false),
            ("chronik_server::net=debug", "chronik_net::tls::live", false),
            ("debug,chronik_server::net=off", "chronik_net::tls::live", true),
            ("chronik_broker=debug,chronik_node=warn", "chronik_broker::node::startup", false),
            ("chronik_node=warn,chronik_broker::node=debug", "chronik_broker::node::startup", true),
            ("chronik_node=debug", "chronik_broker::api", false),
            ("chronik_broker::replication=debug", "chronik_broker::peer", true),
            ("chronik_broker::partition::replication=debug", "chronik_broker::partition::isr_batcher", true),
            (
                "chronik_coordinator::group::join_phase=debug",
                "chronik_coordinator::group::classic::join_phase",
                true,
            ),
        ] {
            assert_eq!(logs_debug(filter, target), expected, "{filter} {target}");
        }
    }
}
