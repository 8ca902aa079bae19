//! Generates the client properties file for a secured node.

use std::fmt::Write as _;

use chronik_security::{Mechanism, ScramMechanism};
use chronik_tls::{KeyStore, Source};

use super::load::ConfigError;
use super::options::Config;
use super::security::ListenerSettings;

impl Config {
    /// Whether [`Self::client_properties`] has all that a client of the main listener needs.
    pub(crate) fn has_client_properties(&self, main: &ListenerSettings) -> bool {
        let is_trusted = |store: &KeyStore| {
            matches!(store.chain, Source::File(_))
                && (store.password.is_none() || store.chain.read().is_ok_and(|it| it.store_type() == "PEM"))
        };
        main.tls.as_ref().is_none_or(|tls| is_trusted(&tls.key_store))
            && !main.requires_certificate()
            && (main.is_anonymous() || self.admin_user_password().is_some() && main.accepts_password_alone())
    }

    /// The contents of a `--command-config` file for the user `admin`.
    pub(super) fn client_properties(&self) -> Result<String, ConfigError> {
        self.check_secured()?;
        let main = self.listener_settings()?.into_iter().next();
        let offers =
            |it: &Mechanism| main.as_ref().is_some_and(|main| main.mechanisms.encrypted.contains(it));
        let with_password = |it: &Mechanism| matches!(it, Mechanism::Scram(_) | Mechanism::Plain);
        let mechanism = Mechanism::ALL.into_iter().filter(with_password).find(offers);
        let mechanism = mechanism.unwrap_or(Mechanism::Scram(ScramMechanism::Sha512));
        let module = if mechanism == Mechanism::Plain { "plain.Plain" } else { "scram.Scram" };
        let tls = main.and_then(|main| main.tls);
        let password = self.admin_user_password();
        let protocol = match (tls.is_some(), password.is_some()) {
            (false, false) => "PLAINTEXT",
            (true, false) => "SSL",
            (false, true) => "SASL_PLAINTEXT",
            (true, true) => "SASL_SSL",
        };
        let mut text = format!("security.protocol={protocol}\n");
        if let Some(password) = password {
            let quoted = password.expose().replace('\\', "\\\\").replace('"', "\\\"");
            // Java's properties parser removes one level of backslashes.
            let quoted = quoted.replace('\\', "\\\\");
            write_all(
                &mut text,
                format_args!(
                    "sasl.mechanism={mechanism}\nsasl.jaas.config=org.apache.kafka.common.security.{module}LoginModule required \
                     username=\"admin\" password=\"{quoted}\";\n"
                ),
            );
        }
        if let Some(KeyStore { chain: source @ Source::File(path), password, .. }) =
            tls.as_ref().map(|tls| &tls.key_store)
        {
            // A key store trusts its own certificate. A file that cannot be read here is assumed to be PEM.
            let kind = source.read().map_or("PEM", |content| content.store_type());
            // The properties may be used in another directory.
            let path = std::path::absolute(path).unwrap_or_else(|_| path.clone());
            write_all(
                &mut text,
                format_args!(
                    "# The CA certificate also works here, and stays valid when the certificate is renewed.\n\
                     ssl.truststore.type={kind}\nssl.truststore.location={}\n",
                    path.display()
                ),
            );
            if kind != "PEM" && password.is_some() {
                text.push_str(
                    "# For a PKCS12 file, also set ssl.truststore.password to the key store's password.\n",
                );
            }
        }
        if let Some(token) = self.token_for_metrics() {
            write_all(
                &mut text,
                format_args!(
                    "# Metrics over HTTP require this header: Authorization: Bearer {}\n",
                    token.expose()
                ),
            );
        }
        Ok(text)
    }
}

fn write_all(text: &mut String, arguments: std::fmt::Arguments<'_>) {
    text.write_fmt(arguments).expect("writing to a String cannot fail");
}
