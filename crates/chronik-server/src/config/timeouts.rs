//! The timeouts of failure detection and of a graceful shutdown: settings that depend on each other.

use std::collections::BTreeMap;
use std::sync::Arc;

use chronik_config::SettingDef;
use chronik_raft::{RaftTimeouts, TimeoutSettings};

use super::load::ConfigError;
use super::options::Config;

const SESSION: &str = "broker.session.timeout.ms";
const HEARTBEAT: &str = "broker.heartbeat.interval.ms";
const LEASE: &str = "quorum.lease.ms";
const ELECTION: &str = "controller.quorum.election.timeout.ms";
const FETCH: &str = "controller.quorum.fetch.timeout.ms";
const HANDOVER: &str = "controlled.shutdown.timeout.ms";
const SHUTDOWN: &str = "shutdown.timeout.ms";

/// The timeouts that a `server.properties` written for Kafka may hold.
pub(super) const KAFKA_TIMEOUTS: [&str; 4] = [SESSION, HEARTBEAT, ELECTION, FETCH];

/// The time reserved for shutdown after the leadership transfer if only one of the two timeouts is set, in
/// milliseconds: the difference of their defaults.
const AFTER_HANDOVER_MS: u64 = 6_500;

impl Config {
    /// The timeouts of failure detection.
    pub fn raft_timeouts(&self) -> Result<RaftTimeouts, ConfigError> {
        let given = |name: &str, value: u64| self.values.is_set(name).then_some(value);
        let settings = TimeoutSettings {
            session_ms: given(SESSION, self.broker_session_timeout_ms),
            heartbeat_ms: given(HEARTBEAT, self.broker_heartbeat_interval_ms),
            lease_ms: given(LEASE, self.quorum_lease_ms),
            election_ms: given(ELECTION, self.controller_quorum_election_timeout_ms)
                .max(self.controller_quorum_fetch_timeout_ms),
        };
        let is_fetch = self.controller_quorum_fetch_timeout_ms == settings.election_ms;
        RaftTimeouts::derive(settings).map_err(|error| {
            let text = error.to_string();
            ConfigError::Contradiction(if is_fetch { text.replace(ELECTION, FETCH) } else { text })
        })
    }

    /// Replaces the defaults of unset timeouts with values derived from the explicit ones.
    pub(super) fn derive_timeouts(&mut self) -> Result<(), ConfigError> {
        let timeouts = self.raft_timeouts()?;
        let (handover_ms, shutdown_ms) = self.shutdown_limits()?;
        let settings = Arc::make_mut(&mut self.settings);
        for (name, field, value) in [
            (SESSION, &mut settings.broker_session_timeout_ms, timeouts.session_ms()),
            (HEARTBEAT, &mut settings.broker_heartbeat_interval_ms, timeouts.heartbeat_ms()),
            (LEASE, &mut settings.quorum_lease_ms, timeouts.lease_ms()),
            (ELECTION, &mut settings.controller_quorum_election_timeout_ms, timeouts.election_ms()),
            (HANDOVER, &mut settings.controlled_shutdown_timeout_ms, handover_ms),
            (SHUTDOWN, &mut settings.shutdown_timeout_ms, shutdown_ms),
        ] {
            if *field != value {
                *field = value;
                self.values.choose(name, value.to_string());
            }
        }
        Ok(())
    }

    /// The timeouts of the leadership transfer and of the whole shutdown, in milliseconds.
    fn shutdown_limits(&self) -> Result<(u64, u64), ConfigError> {
        let (handover_ms, shutdown_ms) = (self.controlled_shutdown_timeout_ms, self.shutdown_timeout_ms);
        if !self.values.is_set(SHUTDOWN) {
            return Ok((handover_ms, shutdown_ms.max(handover_ms.saturating_add(AFTER_HANDOVER_MS))));
        }
        if !self.values.is_set(HANDOVER) {
            return Ok((handover_ms.min(shutdown_ms / 2), shutdown_ms));
        }
        if shutdown_ms <= handover_ms {
            return Err(ConfigError::Contradiction(format!(
                "{} is '{handover_ms}', but {} is '{shutdown_ms}'; leadership transfer is part of the \
                 shutdown, so its timeout must be shorter",
                self.values.written(HANDOVER),
                self.values.written(SHUTDOWN),
            )));
        }
        Ok((handover_ms, shutdown_ms))
    }
}

/// Makes the [`KAFKA_TIMEOUTS`] of a properties file consistent, because Kafka accepts any combination. The session
/// timeout stays, and the others are shortened to fit into it. Returns each changed setting with its new value, if it
/// keeps one, and the reason.
pub(super) fn fit_kafka_timeouts(
    properties: &BTreeMap<String, String>,
) -> Vec<(&'static str, Option<u64>, String)> {
    let mut changes = Vec::new();
    let [session_ms, mut heartbeat_ms, election_ms, fetch_ms] = KAFKA_TIMEOUTS.map(|name| {
        let (text, spec) = properties
            .get(name)
            .map(|text| text.trim())
            .filter(|text| !text.is_empty())
            .zip(SettingDef::find(name))?;
        let given = text.parse::<i64>().ok();
        let value = given.map(|value| value.clamp(spec.range.0, spec.range.1));
        if given.is_none() || value != given {
            changes.push((name, value.map(i64::unsigned_abs), format!("it should be {}", spec.form())));
        }
        value.map(i64::unsigned_abs)
    });
    let Some(session) = session_ms else { return changes };
    let reason = || format!("it does not fit into {SESSION}={session}");
    if heartbeat_ms.is_some_and(|heartbeat| session / 2 < heartbeat) {
        heartbeat_ms = Some(session / 2);
        changes.push((HEARTBEAT, heartbeat_ms, reason()));
    }
    let settings = TimeoutSettings { session_ms, heartbeat_ms, lease_ms: None, election_ms: None };
    let Ok(timeouts) = RaftTimeouts::derive(settings) else { return changes };
    for (name, value) in [(ELECTION, election_ms), (FETCH, fetch_ms)] {
        if value.is_some_and(|value| timeouts.lease_ms() <= value) {
            // An election begins after one to two timeouts, and must end within the lease.
            changes.push((name, Some((timeouts.lease_ms() / 3).max(timeouts.election_ms())), reason()));
        }
    }
    changes
}

#[cfg(test)]
mod tests {
    use std::ffi::OsString;

    use super::super::{Command, load};
    use super::*;

    fn loaded(flags: &str, properties: &str) -> Result<Config, ConfigError> {
        let arguments = format!("chronik-server --properties server.properties {flags}");
        let read = |path: &std::path::Path| {
            let is_properties = path.ends_with("server.properties");
            is_properties.then(|| properties.as_bytes().to_vec()).ok_or(std::io::ErrorKind::NotFound.into())
        };
        match load(arguments.split_whitespace().map(OsString::from), [], read)? {
            Command::Run(config) => Ok(*config),
            other @ (Command::Print(_)
            | Command::PrintAndWarn { .. }
            | Command::Health(_)
            | Command::ForgetKafka { .. }
            | Command::Check(_)
            | Command::Quorum(_)) => panic!("{other:?}"),
        }
    }

    #[test]
    fn default_settings_match_the_default_timeouts() {
        let config = loaded("", "").unwrap();
        assert_eq!(config.raft_timeouts().unwrap(), RaftTimeouts::default());
        assert!(
            [SESSION, HEARTBEAT, LEASE, ELECTION, HANDOVER, SHUTDOWN]
                .iter()
                .all(|name| !config.values.is_set(name))
        );
    }

    #[test]
    fn timeouts_of_a_kafka_file_take_effect_and_the_lease_follows() {
        let config = loaded("", "broker.session.timeout.ms=9000\nbroker.heartbeat.interval.ms=2000").unwrap();
        let timeouts = config.raft_timeouts().unwrap();
        assert_eq!(
            (timeouts.session_ms(), timeouts.heartbeat_ms(), timeouts.lease_ms()),
            (9_000, 2_000, 7_000)
        );
        assert_eq!(config.values.text(SettingDef::find(LEASE).unwrap()), Some("7000"));
        assert!(config.values.warnings().is_empty());
    }

    /// The session, heartbeat and election timeouts of a Kafka file, and its warnings.
    fn effect(properties: &str) -> ([u64; 3], Vec<String>) {
        let config = loaded("", properties).unwrap();
        let timeouts = config.raft_timeouts().unwrap();
        (
            [timeouts.session_ms(), timeouts.heartbeat_ms(), timeouts.election_ms()],
            config.values.warnings().to_vec(),
        )
    }

    #[test]
    fn session_timeout_of_a_kafka_file_is_kept_and_the_others_are_shortened() {
        for other in [ELECTION, FETCH] {
            let ([session, heartbeat, election], warnings) =
                effect(&format!("{SESSION}=30000\n{other}=30000"));
            assert_eq!((session, election), (30_000, (session - heartbeat) / 3));
            let [warning] = warnings.as_slice() else { panic!("{warnings:?}") };
            assert!(warning.contains(other) && warning.contains(&format!("{election} is used")), "{warning}");
        }
        let ([session, heartbeat, _], warnings) = effect(&format!("{SESSION}=2000\n{HEARTBEAT}=2000"));
        assert_eq!((session, heartbeat, warnings.len()), (2_000, 1_000, 1));
    }

    #[test]
    fn no_combination_in_a_kafka_file_prevents_the_start() {
        let values = ["", "x", "1", "700", "9000", "2147483647"];
        for number in 0..values.len().pow(4) {
            let value = |place: u32| values[number / values.len().pow(place) % values.len()];
            let given = KAFKA_TIMEOUTS
                .into_iter()
                .zip(0..)
                .map(|(name, place)| (name.to_owned(), value(place).to_owned()));
            let given: BTreeMap<String, String> = given.collect();
            let changes = fit_kafka_timeouts(&given);
            let [session_ms, heartbeat_ms, election_ms, fetch_ms] = KAFKA_TIMEOUTS.map(|name| {
                let last = changes.iter().rfind(|(changed, ..)| *changed == name);
                last.map_or_else(|| given[name].parse().ok(), |(_, value, _)| *value)
            });
            let settings = TimeoutSettings {
                session_ms,
                heartbeat_ms,
                lease_ms: None,
                election_ms: election_ms.max(fetch_ms),
            };
            assert!(RaftTimeouts::derive(settings).is_ok(), "{given:?} became {settings:?}");
        }
        for text in [
            format!("{SESSION}=1"),
            format!("{SESSION}=x"),
            format!("{FETCH}=2147483647"),
            format!("{HEARTBEAT}=2147483647"),
        ] {
            assert!(loaded("", &text).is_ok(), "{text}: {:?}", loaded("", &text).err());
        }
    }

    #[test]
    fn unset_timeouts_follow_the_fetch_timeout() {
        let ([session, _, election], warnings) = effect(&format!("{FETCH}=20000"));
        assert!(
            election == 20_000 && election < session && warnings.is_empty(),
            "{session} {election} {warnings:?}"
        );
        assert_eq!(effect(&format!("{FETCH}=2000\n{ELECTION}=5000")).0[2], 5_000);
    }

    #[test]
    fn contradictory_flags_are_refused() {
        for (flags, name) in [
            ("--broker-session-timeout-ms 2000 --quorum-lease-ms 2000", LEASE),
            ("--broker-session-timeout-ms 2000 --broker-heartbeat-interval-ms 2000", HEARTBEAT),
            ("--broker-session-timeout-ms 2000 --controller-quorum-fetch-timeout-ms 2000", FETCH),
            ("--shutdown-timeout-ms 2000 --controlled-shutdown-timeout-ms 2000", "--shutdown-timeout-ms"),
        ] {
            let error = loaded(flags, "").unwrap_err().to_string();
            assert!(error.contains(name), "{error}");
        }
    }

    #[test]
    fn setting_one_shutdown_timeout_adjusts_the_other() {
        let limits = |flags: &str| {
            let config = loaded(flags, "").unwrap();
            (config.controlled_shutdown_timeout_ms, config.shutdown_timeout_ms)
        };
        assert_eq!(limits("--controlled-shutdown-timeout-ms 20000"), (20_000, 26_500));
        assert_eq!(limits("--shutdown-timeout-ms 1000"), (500, 1_000));
        assert_eq!(limits("--shutdown-timeout-ms 60000"), (1_500, 60_000));
    }
}
