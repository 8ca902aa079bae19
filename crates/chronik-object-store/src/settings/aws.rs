//! The variables of AWS.

use object_store::aws::AmazonS3ConfigKey;

use super::{Settings, aws_profile};
use crate::location::Provider;

/// The variables that Chronik reads itself, and those that platforms set for other purposes.
const KNOWN: [&str; 12] = [
    "AWS_CA_BUNDLE",
    "AWS_CONFIG_FILE",
    "AWS_DEFAULT_OUTPUT",
    "AWS_DEFAULT_PROFILE",
    "AWS_EC2_METADATA_DISABLED",
    "AWS_EXECUTION_ENV",
    "AWS_PAGER",
    "AWS_PROFILE",
    "AWS_SDK_LOAD_CONFIG",
    "AWS_SHARED_CREDENTIALS_FILE",
    "AWS_STS_REGIONAL_ENDPOINTS",
    "AWS_USE_FIPS_ENDPOINT",
];
const ENCRYPTION: &str = "AWS_SERVER_SIDE_ENCRYPTION";

pub(super) fn resolve(settings: &mut Settings) {
    aws_profile::apply(settings);
    check_credentials(settings);
    resolve_encryption(settings);
    let lacks_endpoint = settings.variables.first(Provider::S3.endpoint_variables()).is_none();
    let remedy = "is not supported; put the server's URL in AWS_ENDPOINT_URL";
    settings.reject(lacks_endpoint, &["AWS_S3_ENDPOINT", "AWS_S3_ENDPOINT_URL"], remedy);
    if lacks_endpoint && settings.variables.is_true("AWS_USE_FIPS_ENDPOINT") {
        settings.reject(true, &["AWS_USE_FIPS_ENDPOINT"], remedy);
    }
    settings.clean_files(&["AWS_WEB_IDENTITY_TOKEN_FILE", "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE"]);
    settings.warn_of_unknown::<AmazonS3ConfigKey>(Provider::S3, &KNOWN);
}

fn check_credentials(settings: &mut Settings) {
    let is_needed = !settings.variables.has_s3_credentials();
    settings.reject(
        is_needed,
        &["AWS_ACCESS_KEY", "AWS_SECRET_KEY", "AWS_SECURITY_TOKEN"],
        "is not supported; use AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and AWS_SESSION_TOKEN",
    );
    settings.reject(
        is_needed,
        &["AWS_CONTAINER_AUTHORIZATION_TOKEN"],
        "is not supported; name a file with the token in AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE",
    );
    settings.reject_incomplete(
        is_needed,
        &[
            &["AWS_ROLE_ARN", "AWS_WEB_IDENTITY_TOKEN_FILE"],
            &["AWS_WEB_IDENTITY_TOKEN_FILE", "AWS_ROLE_ARN"],
            &["AWS_CONTAINER_CREDENTIALS_FULL_URI", "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE"],
        ],
    );
}

/// The library ignores the keys that do not belong to the type of encryption.
fn resolve_encryption(settings: &mut Settings) {
    if settings.variables.get("AWS_SSE_KMS_KEY_ID").is_some() {
        settings.variables.set_default(ENCRYPTION, "aws:kms");
    }
    let kind = settings.variables.get(ENCRYPTION).unwrap_or_default().to_owned();
    let needs = |kind| format!("has no effect without {ENCRYPTION}={kind}; set that, or remove it");
    if !kind.starts_with("aws:kms") {
        settings.reject(true, &["AWS_SSE_KMS_KEY_ID"], &needs("aws:kms"));
        settings.reject(false, &["AWS_SSE_BUCKET_KEY_ENABLED"], &needs("aws:kms"));
    }
    // This type is not implied, because objects that were written without the key cannot be read with it.
    if kind != "sse-c" {
        settings.reject(true, &["AWS_SSE_CUSTOMER_KEY_BASE64"], &needs("sse-c"));
    }
}
