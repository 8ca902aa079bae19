//! Validates the settings that publish tables to another catalog.

use chronik_client::is_document_url;

use super::access::private_url;
use super::load::ConfigError;
use super::options::Config;

const URL: &str = "iceberg.catalog.url";
const TOKEN_URL: &str = "iceberg.catalog.token.url";
const NAMESPACE: &str = "iceberg.catalog.namespace";
const CREDENTIAL: &str = "iceberg.catalog.credential";

impl Config {
    /// No error quotes a value, because a URL may contain a password.
    pub(super) fn check_publishing(&mut self) -> Result<(), ConfigError> {
        let refuse = |name: &str, cause: &str| {
            Err(ConfigError::Contradiction(format!("{} {cause}", self.values.written(name))))
        };
        let urls = [(URL, &self.iceberg_catalog_url), (TOKEN_URL, &self.iceberg_catalog_token_url)];
        let mut is_private = true;
        for (name, url) in urls {
            let Some(url) = url else { continue };
            if url.to_ascii_lowercase().starts_with("glue:") {
                return refuse(
                    name,
                    "is a glue:// URL, but AWS Glue is not supported; use the http:// or https:// URL of an Iceberg REST catalog",
                );
            } else if url.contains('@') {
                return refuse(name, &format!("contains credentials; move them to {CREDENTIAL}"));
            } else if !is_document_url(url) || url.contains('#') {
                return refuse(
                    name,
                    "is not a valid URL; expected http://HOST:PORT/PATH or https://HOST:PORT/PATH",
                );
            } else if name == URL && url.contains('?') {
                return refuse(
                    name,
                    "has a query; remove it, and name a warehouse in iceberg.catalog.warehouse",
                );
            }
            is_private &= private_url(url).is_some();
        }
        if self
            .iceberg_catalog_namespace
            .split('.')
            .any(|level| level.is_empty() || level.contains(char::is_control))
        {
            return refuse(NAMESPACE, "is not a namespace; expected a name such as kafka or lake.kafka");
        }
        let credential = self.iceberg_catalog_credential.as_ref();
        if credential
            .is_some_and(|it| it.expose().split_once(':').is_some_and(|(_, secret)| secret.is_empty()))
        {
            return refuse(CREDENTIAL, "has no secret; expected ID:SECRET");
        }
        if self.iceberg_catalog_url.is_none() {
            for name in [
                TOKEN_URL,
                NAMESPACE,
                CREDENTIAL,
                "iceberg.catalog.warehouse",
                "iceberg.catalog.scope",
                "iceberg.catalog.ca",
            ] {
                if self.values.is_set(name) && self.remote_storage_url.is_some() {
                    let written = self.values.written(name);
                    self.values.warn(format!("{written} has no effect: it applies only with {URL}"));
                }
            }
        } else if credential.is_some() && !is_private {
            let written = self.values.written(CREDENTIAL);
            self.values.warn(format!(
                "{written} or its token is sent unencrypted; use https:// in {URL} and {TOKEN_URL}"
            ));
        }
        Ok(())
    }
}
