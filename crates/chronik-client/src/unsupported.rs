//! Finds the security settings in client properties that this client cannot honor, or that have no effect.

use std::collections::BTreeMap;

use crate::security::SecurityError;

const PROTOCOL: &str = "security.protocol";

/// Settings that name Java code which takes part in TLS or authentication.
const PLUGINS: [&str; 7] = [
    "sasl.client.callback.handler.class",
    "sasl.login.callback.handler.class",
    "sasl.login.class",
    "sasl.oauthbearer.jwt.retriever.class",
    "sasl.oauthbearer.jwt.validator.class",
    "security.providers",
    "ssl.engine.factory.class",
];
/// librdkafka's settings that restrict which servers are trusted.
const TLS_RESTRICTIONS: [&str; 4] =
    ["ssl.crl.location", "ssl.curves.list", "ssl.engine.location", "ssl.sigalgs.list"];
/// The settings that weaken the connection if their name is misspelled.
const PROTECTIONS: [&str; 5] = [
    PROTOCOL,
    "ssl.truststore.location",
    "ssl.truststore.certificates",
    "ssl.enabled.protocols",
    "ssl.cipher.suites",
];
/// The maximum edit distance of a misspelled name.
const TYPO_DISTANCE_MAX: usize = 2;

/// Returns whether the protocol uses a setting.
pub(crate) fn applies(properties: &BTreeMap<String, String>, name: &str) -> bool {
    let protocol = properties.get(PROTOCOL).map_or_default(|value| value.trim().to_ascii_uppercase());
    let (has_tls, has_sasl) = (protocol.ends_with("SSL"), protocol.starts_with("SASL"));
    match name.split('.').next() {
        Some("ssl") => has_tls,
        Some("sasl" | "https") => has_sasl,
        Some(_) | None => name != "security.providers" || has_tls || has_sasl,
    }
}

fn set_names(properties: &BTreeMap<String, String>) -> impl Iterator<Item = (&str, &str)> {
    properties
        .iter()
        .map(|(name, value)| (name.as_str(), value.trim()))
        .filter(|(_, value)| !value.is_empty())
}

/// Fails if ignoring a setting would make the connection less secure than configured.
pub(crate) fn reject(properties: &BTreeMap<String, String>) -> Result<(), SecurityError> {
    for (name, value) in set_names(properties) {
        let invalid = |name, form| Err(SecurityError::Value { name, value: value.to_owned(), form });
        if let Some(plugin) = PLUGINS.into_iter().find(|it| *it == name && applies(properties, it))
            && !value.starts_with("org.apache.kafka.")
        {
            return invalid(plugin, "no value, because this client cannot run Java classes");
        }
        if let Some(setting) = TLS_RESTRICTIONS.into_iter().find(|it| *it == name && applies(properties, it))
        {
            return invalid(setting, "no value, because this client cannot enforce it");
        }
        let normalized = name.to_ascii_lowercase().replace(['_', '-'], ".");
        let is_meant = |known: &&str| {
            !properties.contains_key(*known)
                && applies(properties, known)
                && strsim::osa_distance(&normalized, known) <= TYPO_DISTANCE_MAX
        };
        if let Some(known) = PROTECTIONS.into_iter().find(is_meant)
            && !(known == PROTOCOL && value.eq_ignore_ascii_case("PLAINTEXT"))
        {
            return Err(SecurityError::Value { name: "setting name", value: name.to_owned(), form: known });
        }
    }
    Ok(())
}

/// Describes the security settings that have no effect, without their values.
pub fn unused_security_settings(properties: &BTreeMap<String, String>) -> Vec<String> {
    let mut notices = Vec::new();
    let unused: Vec<&str> =
        set_names(properties).map(|(name, _)| name).filter(|it| !applies(properties, it)).collect();
    if !unused.is_empty() {
        let protocol = properties.get(PROTOCOL).map_or("not set", |value| value.trim());
        notices.push(format!("not using {}, because {PROTOCOL} is {protocol}", unused.join(", ")));
    }
    for (name, value) in set_names(properties) {
        match (name, value) {
            ("enable.ssl.certificate.verification", "false") => {
                notices.push(format!("not using {name}: certificates are always verified"));
            }
            ("interceptor.classes", _) => {
                notices.push(format!("not using {name}: this client cannot run Java classes"));
            }
            _ => {}
        }
    }
    notices
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Security, parse_properties};

    #[test]
    fn settings_that_cannot_be_honored_are_rejected() {
        let sasl = "security.protocol=SASL_PLAINTEXT\nsasl.mechanism=SCRAM-SHA-256\nsasl.username=a\nsasl.password=b\n";
        for (text, expected) in [
            ("security.protocl=SSL".to_owned(), "expected security.protocol"),
            ("SECURITY_PROTOCOL=SSL".to_owned(), "expected security.protocol"),
            ("security.protocol=SSL\nssl.trustore.location=x".to_owned(), "expected ssl.truststore.location"),
            ("security.protocol=SSL\nssl.crl.location=x".to_owned(), "ssl.crl.location"),
            ("security.protocol=SSL\nssl.engine.factory.class=a.B".to_owned(), "Java classes"),
            (format!("{sasl}sasl.login.class=a.B"), "Java classes"),
            (
                format!("{sasl}sasl.mechanism=PLAIN\nsasl.jaas.config=a.B required tokenauth=true;"),
                "requires a SCRAM",
            ),
        ] {
            let error = Security::of_properties(&parse_properties(&text).unwrap()).unwrap_err().to_string();
            assert!(error.contains(expected), "{text}: {error}");
        }
    }

    #[test]
    fn settings_that_the_protocol_does_not_use_are_reported() {
        let properties = parse_properties("sasl.password=hunter2\nssl.crl.location=x\nclient.id=a").unwrap();
        Security::of_properties(&properties).unwrap();
        let expected = "not using sasl.password, ssl.crl.location, because security.protocol is not set";
        assert_eq!(unused_security_settings(&properties), [expected]);
    }
}
