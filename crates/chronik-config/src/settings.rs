//! The defaults, and the values that follow from several settings.

use std::sync::LazyLock;

use crate::Settings;
use crate::rows::MINUTE_MS;

/// The defaults of all settings.
pub static DEFAULTS: LazyLock<Settings> = LazyLock::new(Settings::parse_defaults);

impl Default for Settings {
    fn default() -> Self {
        DEFAULTS.clone()
    }
}

impl Settings {
    /// Applies stored values, by name. One that another release has stored may be invalid, and is skipped.
    #[must_use]
    pub fn with<'a>(mut self, values: impl IntoIterator<Item = (&'a str, &'a str)>) -> Self {
        for (name, text) in values {
            self.set(name, text).ok();
        }
        self
    }

    /// `offsets.retention.minutes`, in milliseconds.
    pub fn offsets_retention_ms(&self) -> i64 {
        i64::from(self.offsets_retention_minutes) * MINUTE_MS
    }

    /// How long a dynamic member may be without a connection, if that is limited.
    pub fn disconnected_member_timeout_ms(&self) -> Option<u64> {
        u64::try_from(self.group_disconnected_member_timeout_ms).ok()
    }

    /// Whether a consumer is sent to a follower in its rack.
    pub fn selects_replica_by_rack(&self) -> bool {
        self.replica_selector_class.as_ref().is_some_and(|it| !it.eq_ignore_ascii_case("none"))
    }

    /// The burst allowance of byte rate and request quotas, in milliseconds. It is at least one window.
    pub fn quota_burst_ms(&self) -> u64 {
        let count = self.quota_window_num.saturating_sub(1).max(1);
        count.saturating_mul(self.quota_window_size_seconds).saturating_mul(1_000)
    }

    /// The burst allowance of controller mutation quotas, in milliseconds.
    pub fn mutation_burst_ms(&self) -> u64 {
        let count = self.controller_quota_window_num;
        count.saturating_mul(self.controller_quota_window_size_seconds).saturating_mul(1_000)
    }
}

/// Lets a struct with the field `settings: Arc<Settings>` use all settings like its own fields. A write copies them if
/// they are shared, so it affects no other holder.
#[macro_export]
macro_rules! deref_to_settings {
    ($type:ty) => {
        impl ::std::ops::Deref for $type {
            type Target = $crate::Settings;

            #[inline]
            fn deref(&self) -> &Self::Target {
                &self.settings
            }
        }

        impl ::std::ops::DerefMut for $type {
            #[inline]
            fn deref_mut(&mut self) -> &mut Self::Target {
                ::std::sync::Arc::make_mut(&mut self.settings)
            }
        }
    };
}

#[cfg(test)]
mod tests {
    use chronik_security::BURST_MS;

    use super::*;
    use crate::{AssignmentInterval, SETTINGS, Scope, SettingDef};

    #[test]
    fn rows_are_unique_and_consistent() {
        for def in SETTINGS {
            assert!(std::ptr::eq(SettingDef::find(def.name).unwrap(), def), "{}", def.name);
            assert_eq!(def.check(def.default), Ok(()), "{}", def.name);
            let is_dynamic = matches!(def.scope, Scope::Dynamic | Scope::ClusterWide);
            assert!(def.topic.is_none() || is_dynamic, "{}", def.name);
            assert!(def.unit_of.is_none_or(|(name, _)| SettingDef::find(name).is_some()), "{}", def.name);
        }
    }

    #[test]
    fn number_without_a_default_has_that_of_a_coarser_unit_or_its_maximum() {
        assert_eq!([DEFAULTS.log_retention_ms, DEFAULTS.log_roll_ms], [604_800_000; 2]);
        assert_eq!([DEFAULTS.log_roll_jitter_ms, DEFAULTS.log_flush_interval_ms], [0, i64::MAX]);
        assert_eq!(DEFAULTS.memory_bytes, None);
    }

    #[test]
    fn explicit_assignment_interval_differs_from_the_equal_default() {
        let settings = Settings::default().with([("group.share.assignment.interval.ms", "1000")]);
        assert_eq!(settings.group_share_assignment_interval_ms, AssignmentInterval::Set(1_000));
        assert_eq!(settings.group_streams_assignment_interval_ms, AssignmentInterval::Default(1_000));
    }

    #[test]
    fn invalid_stored_value_counts_as_unset() {
        let stored = |text| Settings::default().with([("telemetry.max.bytes", text)]).telemetry_max_bytes;
        assert_eq!([stored("many"), stored("7")], [1 << 20, 7]);
    }

    #[test]
    fn bursts_follow_the_windows() {
        assert_eq!((DEFAULTS.quota_burst_ms(), DEFAULTS.mutation_burst_ms()), (BURST_MS, 11_000));
        let names = SETTINGS.iter().filter(|def| def.section == "Quota windows").map(|def| def.name);
        let set =
            Settings::default().with(names.map(|name| (name, if name.ends_with("num") { "3" } else { "2" })));
        assert_eq!((set.quota_burst_ms(), set.mutation_burst_ms()), (4_000, 6_000));
    }
}
