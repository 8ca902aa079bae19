//! The dynamic configs of one listener, named `listener.name.LISTENER.SETTING`.

use super::{AllowedValues, BrokerConfigEntry};

/// Reloads a listener's key store or trust store. It gets the listener, the setting and the path, and fails unless the
/// listener uses that path and its files are valid.
pub type ReloadTls = Box<dyn Fn(&str, &str, &str) -> Result<(), String> + Send + Sync>;

const LIMIT: AllowedValues = AllowedValues::Int(1, i32::MAX);

/// The settings that can be changed, with their valid values and descriptions.
const SETTINGS: [(&str, AllowedValues, &str); 4] = [
    ("max.connections", LIMIT, "The maximum number of client connections to this listener."),
    (
        "max.connection.creation.rate",
        LIMIT,
        "The maximum number of new connections per second on this listener.",
    ),
    ("ssl.keystore.location", AllowedValues::Text, "Setting the current path reloads the key store."),
    ("ssl.truststore.location", AllowedValues::Text, "Setting the current path reloads the trust store."),
];

/// Splits the name of a listener's config into the listener and the setting.
pub(super) fn split(name: &str) -> Option<(&str, &str)> {
    name.strip_prefix("listener.name.")?.split_once('.')
}

/// The definition of a listener's dynamic config.
pub(super) fn listener_entry(name: &str) -> Option<BrokerConfigEntry> {
    let (_, setting) = split(name)?;
    let (_, allowed, documentation) = SETTINGS.into_iter().find(|(known, ..)| *known == setting)?;
    Some(BrokerConfigEntry {
        name: name.to_owned(),
        value: None,
        default: None,
        is_static: false,
        is_sensitive: false,
        config_type: allowed.config_type(),
        dynamic: Some(allowed),
        documentation: documentation.to_owned(),
    })
}
