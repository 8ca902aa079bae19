//! Configures each provider's client from its variables.

use std::str::FromStr;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use object_store::aws::AmazonS3Builder;
use object_store::azure::MicrosoftAzureBuilder;
use object_store::gcp::GoogleCloudStorageBuilder;
use object_store::{CredentialProvider, ObjectStore, RetryConfig};

use super::checksum::ChecksumSwitch;
use super::errors::Explainer;
use crate::Caller;
use crate::http::{self, Connector, Endpoint};
use crate::location::Provider;
use crate::settings::ProfileKeys;
use crate::variables::Variables;

/// The variables whose values become part of a header. The library panics on other characters than printable ASCII.
const HEADER_VARIABLES: [&str; 9] = [
    "AWS_ACCESS_KEY_ID",
    "AWS_DEFAULT_REGION",
    "AWS_REGION",
    "AWS_SESSION_TOKEN",
    "AWS_TOKEN",
    "AZURE_STORAGE_ACCOUNT_NAME",
    "AZURE_STORAGE_SAS_TOKEN",
    "AZURE_STORAGE_TOKEN",
    "GOOGLE_BEARER_TOKEN",
];

type Refresh = Box<dyn Fn() -> BoxFuture<'static, object_store::Result<()>> + Send + Sync>;

/// A provider's client.
pub(super) struct Service {
    pub(super) store: Box<dyn ObjectStore>,
    /// Gets new credentials unless the cached ones are valid. `None` if requests are anonymous.
    pub(super) refresh_credentials: Option<Refresh>,
    /// `None` unless the provider is S3 and no variable selects a checksum.
    pub(super) checksum: Option<ChecksumSwitch>,
}

impl Service {
    pub(super) fn new(
        provider: Provider,
        bucket: &str,
        endpoint: Option<&Endpoint>,
        variables: &Variables,
        profile_keys: Option<Arc<ProfileKeys>>,
        explainer: &Explainer,
        caller: Caller,
    ) -> Result<Self, String> {
        let is_anonymous = variables
            .of(provider)
            .any(|(name, _)| name.ends_with("_SKIP_SIGNATURE") && variables.is_true(name));
        check_variables(provider, variables).map_err(|cause| explainer.with_ignored(&cause))?;
        let options = http::options(provider, endpoint, variables, caller)?;
        let is_plain = endpoint.is_some_and(|endpoint| endpoint.is_plain);
        // `retry` retries instead. The library would mistake a create-only write's own object for another one.
        let retry = RetryConfig { max_retries: 0, ..RetryConfig::default() };
        // The builders have the same methods, but no common trait.
        macro_rules! build {
            ($builder:expr, $with_bucket:ident) => {{
                let builder = $builder.with_client_options(options).with_retry(retry);
                let builder = settings(provider, endpoint, variables)
                    .fold(builder, |builder, (key, value)| builder.with_config(key, value));
                let builder = builder.$with_bucket(bucket).with_http_connector(Connector { is_plain });
                let store = builder.clone().build().map_err(|error| explainer.setup(&error))?;
                let builder = builder.with_credentials(Arc::clone(store.credentials()));
                let refresh_credentials = (!is_anonymous).then(|| refresh(store.credentials()));
                (Self { store: Box::new(store), refresh_credentials, checksum: None }, builder)
            }};
        }
        Ok(match provider {
            Provider::S3 => {
                // TLS protects the payload, so that it need not be hashed.
                let mut s3 = AmazonS3Builder::new().with_unsigned_payload(!is_plain);
                if let Some(keys) = profile_keys {
                    s3 = s3.with_credentials(keys);
                }
                let (service, builder) = build!(s3, with_bucket_name);
                let is_automatic = variables.get("AWS_CHECKSUM_ALGORITHM").is_none();
                Self { checksum: is_automatic.then(|| ChecksumSwitch::new(builder)), ..service }
            }
            Provider::Google => build!(GoogleCloudStorageBuilder::new(), with_bucket_name).0,
            Provider::Azure => build!(MicrosoftAzureBuilder::new(), with_container_name).0,
        })
    }
}

/// The provider's variables that the library knows, with the validated endpoint in place of the given ones.
fn settings<'a, K: FromStr>(
    provider: Provider,
    endpoint: Option<&'a Endpoint>,
    variables: &'a Variables,
) -> impl Iterator<Item = (K, &'a str)> {
    let others =
        variables.of(provider).filter(move |(name, _)| !provider.endpoint_variables().contains(name));
    let all = others.chain(endpoint.map(|endpoint| (endpoint.variable, endpoint.url.as_str())));
    all.filter_map(|(name, value)| Some((name.to_ascii_lowercase().parse().ok()?, value)))
}

fn refresh<T: 'static>(credentials: &Arc<dyn CredentialProvider<Credential = T>>) -> Refresh {
    let credentials = Arc::clone(credentials);
    Box::new(move || {
        let credentials = Arc::clone(&credentials);
        Box::pin(async move { credentials.get_credential().await.map(drop) })
    })
}

fn check_variables(provider: Provider, variables: &Variables) -> Result<(), String> {
    let is_garbled = |(name, value): &(&str, &str)| {
        HEADER_VARIABLES.contains(name) && !value.bytes().all(|byte| byte.is_ascii_graphic())
    };
    if let Some((name, _)) = variables.of(provider).find(is_garbled) {
        return Err(format!(
            "{name} contains a space, a line break or a character that is not ASCII; correct it"
        ));
    }
    if provider == Provider::S3
        && variables.is_true("AWS_EC2_METADATA_DISABLED")
        && !variables.has_s3_credentials()
    {
        return Err(format!("there are no credentials; set {}", provider.credential_variables()));
    }
    Ok(())
}
