//! Checks `replica.selector.class`.

use chronik_config::SettingDef;

use super::options::Config;

const SELECTOR: &str = "replica.selector.class";

impl Config {
    /// Warns about a selector class that Chronik replaces with its own.
    pub(super) fn check_replica_selector(&mut self) {
        let is_known = |class: &str| {
            class.eq_ignore_ascii_case("none")
                || SettingDef::find(SELECTOR).is_some_and(|it| it.default == class)
        };
        if self.replica_selector_class.as_deref().is_some_and(|class| !is_known(class)) {
            let written = self.values.written(SELECTOR);
            self.values.warn(format!(
                "{written} names a Java class, which Chronik cannot run; replicas are selected by rack"
            ));
        }
    }
}
