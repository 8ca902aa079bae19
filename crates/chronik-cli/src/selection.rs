//! Finds the options with which another command selects the same cluster as this one.

use std::collections::BTreeMap;

use crate::arguments::Common;
use crate::output::Hints;
use crate::profile::{
    BOOTSTRAP_VARIABLE, COMMAND_CONFIG_VARIABLE, DEFAULT_PROFILE, PROFILE_VARIABLE, Target,
};

/// Repeats this command's options. A variable may have been set for this command only, so it becomes an option too if
/// the next command could otherwise reach the cluster of a profile.
pub(crate) fn hints(common: &Common, target: &Target, variables: &BTreeMap<String, String>) -> Hints {
    let variable = |name: &str| variables.get(name).map(|it| it.trim()).filter(|it| !it.is_empty());
    let has_default_profile = || {
        target.profiles.current().is_ok_and(|name| name.is_some())
            || target.profiles.all().is_ok_and(|all| all.contains_key(DEFAULT_PROFILE))
    };
    let overrides_profile = target.source() == BOOTSTRAP_VARIABLE && has_default_profile();
    let inherited = |name: &str| variable(name).filter(|_| overrides_profile);
    let mut hints = Hints::default();
    if let Some(addresses) = common.bootstrap.as_deref().or_else(|| inherited(BOOTSTRAP_VARIABLE)) {
        hints.add("-b", addresses);
    }
    match target.profile() {
        Some(name) if common.profile.is_some() || variable(PROFILE_VARIABLE).is_some() => {
            hints.add("--profile", name);
        }
        Some(name) => hints.set_default_profile(name),
        None => {}
    }
    if let Some(path) = common.command_config.as_deref().or_else(|| inherited(COMMAND_CONFIG_VARIABLE)) {
        hints.add_config(path);
    }
    for (name, value) in common.command_properties.iter().filter_map(|word| word.split_once('=')) {
        hints.add_property(name.trim(), value);
    }
    if let Some(url) = &common.schema_registry {
        hints.add_registry(url);
    }
    for address in &target.bootstrap.addresses {
        hints.add_address(&address.to_string());
    }
    hints
}
