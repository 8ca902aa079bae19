//! The variables and key files of Google Cloud.

use std::path::Path;

use object_store::gcp::GoogleConfigKey;
use serde_json::Value;

use super::{Settings, read_text};
use crate::location::Provider;
use crate::variables::Variables;

const DEFAULT_CREDENTIALS: &str = "GOOGLE_APPLICATION_CREDENTIALS";
const INLINE_KEY: &str = "GOOGLE_SERVICE_ACCOUNT_KEY";
const TOKEN: &str = "GOOGLE_BEARER_TOKEN";
/// The sources of credentials, in the order in which the library reads them.
const SOURCES: [&str; 5] =
    ["GOOGLE_SERVICE_ACCOUNT_PATH", "GOOGLE_SERVICE_ACCOUNT", INLINE_KEY, TOKEN, DEFAULT_CREDENTIALS];
const UNSUPPORTED_TYPES: [&str; 4] = [
    "external_account",
    "external_account_authorized_user",
    "gdch_service_account",
    "impersonated_service_account",
];
const UNIVERSE: &str = "GOOGLE_CLOUD_UNIVERSE_DOMAIN";

pub(super) fn resolve(settings: &mut Settings) -> Result<(), String> {
    let found = login_file(&settings.variables).filter(|_| settings.variables.first(&SOURCES).is_none());
    if let Some(path) = &found {
        settings.variables.set(DEFAULT_CREDENTIALS, path);
    }
    let source = settings.variables.first(&SOURCES);
    let key = source.and_then(|(name, value)| read_key(name, value)).unwrap_or_default();
    let field = |name: &str| key.get(name).and_then(Value::as_str);
    if let (Some((name, _)), Some(kind)) = (source, field("type").filter(|it| UNSUPPORTED_TYPES.contains(it)))
    {
        return Err(format!(
            "the credentials in {} have the type {kind}, which is not supported; name a service account's key in \
             {DEFAULT_CREDENTIALS}, or use the service account of the machine or pod",
            found.as_deref().unwrap_or(name)
        ));
    }
    let lacks_credentials = source.is_none() && !settings.variables.is_true("GOOGLE_SKIP_SIGNATURE");
    let remedy = "is not supported; name the service account's key file in GOOGLE_APPLICATION_CREDENTIALS";
    let others = ["GOOGLE_CREDENTIALS", "GOOGLE_CLOUD_KEYFILE_JSON", "GOOGLE_OAUTH_ACCESS_TOKEN"];
    settings.reject(lacks_credentials, &others, remedy);
    settings.reject(true, &["GOOGLE_IMPERSONATE_SERVICE_ACCOUNT"], remedy);
    if lacks_credentials {
        settings.reject(false, &["CLOUDSDK_CONFIG", "CLOUDSDK_AUTH_CREDENTIAL_FILE_OVERRIDE"], remedy);
    }
    let remedy = "is not supported; remove it, and give the bucket a default key";
    settings.reject(true, &["GOOGLE_ENCRYPTION_KEY", "GOOGLE_KMS_ENCRYPTION_KEY"], remedy);
    if settings.variables.get("GOOGLE_BASE_URL").or_else(|| field("gcs_base_url")).is_none() {
        let remedy = "is not supported; put the server's URL in GOOGLE_BASE_URL";
        settings.reject(true, &["STORAGE_EMULATOR_HOST", "GOOGLE_STORAGE_CUSTOM_ENDPOINT"], remedy);
        let universe = settings.variables.get(UNIVERSE).or_else(|| field("universe_domain"));
        if universe.is_some_and(|domain| domain != "googleapis.com") {
            settings.report(true, format!("{UNIVERSE}, or a key's universe_domain, {remedy}"));
        }
    }
    settings.clean_files(&["GOOGLE_SERVICE_ACCOUNT_PATH", "GOOGLE_SERVICE_ACCOUNT", DEFAULT_CREDENTIALS]);
    settings.warn_of_unknown::<GoogleConfigKey>(Provider::Google, &["GOOGLE_CLOUD_PROJECT", UNIVERSE]);
    Ok(())
}

/// The file that `gcloud auth application-default login` has written.
fn login_file(variables: &Variables) -> Option<String> {
    let path = format!("{}/.config/gcloud/application_default_credentials.json", variables.get("HOME")?);
    Path::new(&path).is_file().then_some(path)
}

/// The library reports a key that cannot be read.
fn read_key(name: &str, value: &str) -> Option<Value> {
    match name {
        TOKEN => None,
        INLINE_KEY => serde_json::from_str(value).ok(),
        _ => serde_json::from_str(&Path::new(value).is_file().then(|| read_text(value))?.ok()?).ok(),
    }
}
