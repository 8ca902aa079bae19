//! Turns the library's errors into a cause and a remedy.

use object_store::Error;

use super::response::{Response, is_connection_error};
use crate::failure::{Failure, Transience, chain, root_cause, sanitize};
use crate::http::Endpoint;
use crate::location::Provider;
use crate::settings::ProfileKeys;
use crate::variables::Variables;

const MISSING_BUCKET_CODES: [&str; 2] = ["NoSuchBucket", "ContainerNotFound"];
const CREDENTIAL_CODES: [&str; 7] = [
    "AuthenticationFailed",
    "ExpiredToken",
    "InvalidAccessKeyId",
    "InvalidAuthenticationInfo",
    "InvalidSecurity",
    "InvalidToken",
    "SignatureDoesNotMatch",
];
const REGION_CODES: [&str; 3] = ["AuthorizationHeaderMalformed", "InvalidRegion", "PermanentRedirect"];
/// Google Cloud Storage serves archived objects like any others.
const ARCHIVE_CODES: [&str; 3] = ["BlobArchived", "BlobBeingRehydrated", "InvalidObjectState"];
/// Bulk deletions have no code for a locked object.
const LOCK_PHRASES: [&str; 9] = [
    "blobimmutabledueto",
    "hold and cannot be",
    "is immutable",
    "objectlockedbybucketpolicy",
    "objectunderactivehold",
    "protected by object lock",
    "retention policy",
    "retentionpolicynotmet",
    "worm protected",
];
const KMS_PHRASES: [&str; 5] = ["<code>kms.", "kms is not", "kms key", "kms:decrypt", "kms:generatedatakey"];

/// Explains the errors of one bucket.
pub(super) struct Explainer {
    provider: Provider,
    bucket: String,
    /// The server, for remedies.
    server: String,
    /// The source of the credentials, for remedies.
    credentials: String,
    secrets: Vec<String>,
    /// The warnings about settings without effect, which may explain missing credentials.
    ignored: Vec<String>,
}

impl Explainer {
    pub(super) fn new(
        provider: Provider,
        bucket: &str,
        endpoint: Option<&Endpoint>,
        variables: &Variables,
        profile_keys: Option<&ProfileKeys>,
        ignored: &[String],
    ) -> Self {
        let server = match (endpoint, provider) {
            (Some(endpoint), _) => format!("{} ({})", endpoint.url, endpoint.variable),
            (None, Provider::S3) => "Amazon S3 (AWS_ENDPOINT_URL selects another server)".to_owned(),
            (None, Provider::Google) => "Google Cloud Storage".to_owned(),
            (None, Provider::Azure) => "the Azure storage account (AZURE_STORAGE_ACCOUNT_NAME)".to_owned(),
        };
        Self {
            provider,
            bucket: bucket.to_owned(),
            server,
            credentials: profile_keys
                .map_or_else(|| provider.credential_variables().to_owned(), ProfileKeys::describe),
            secrets: variables.secrets(provider),
            ignored: ignored.to_vec(),
        }
    }

    /// Adds the settings without effect to a message.
    pub(super) fn with_ignored(&self, text: &str) -> String {
        self.ignored.iter().fold(text.to_owned(), |text, warning| format!("{text}; {warning}"))
    }

    pub(super) fn connection_remedy(&self) -> String {
        format!("check that {} is reachable", self.server)
    }

    /// Explains why the client cannot be created.
    pub(super) fn setup(&self, error: &Error) -> String {
        // The outermost error only adds the library's name for the provider.
        let (context, root) = (chain(error).nth(1).map(ToString::to_string), root_cause(error));
        let text = context.filter(|context| context.contains(&root)).unwrap_or(root);
        let cause = sanitize(text.trim_end_matches('.'), &self.secrets);
        if cause.contains("CA certificates") {
            format!("{cause}; install the package ca-certificates, or name a PEM file in SSL_CERT_FILE")
        } else {
            format!(
                "{cause}; check the provider's variables, such as {}",
                self.provider.credential_variables()
            )
        }
    }

    /// Explains a failure to get credentials.
    pub(super) fn credentials(&self, error: &Error) -> Failure {
        let (cause, variables) = (self.cause(error), self.provider.credential_variables());
        let text = format!("cannot get credentials: {cause}; set {variables}, or check this machine's role");
        Failure { transience: self.request(error).transience, ..Failure::new(self.with_ignored(&text)) }
    }

    /// Explains the failure of a request for an object that may be missing.
    pub(super) fn object(&self, error: &Error) -> Failure {
        let is_bucket_missing =
            Response::of(error).is_some_and(|response| response.has_code(&MISSING_BUCKET_CODES));
        if matches!(error, Error::NotFound { .. }) && !is_bucket_missing {
            return Failure::not_found();
        }
        self.request(error)
    }

    /// Explains the failure of a create-only write.
    pub(super) fn create(&self, error: &Error) -> Failure {
        let response = Response::of(error);
        // S3 returns 409 for a concurrent request, which may yet fail. The library reports every 409 as an existing object.
        let is_conflict =
            response.as_ref().is_some_and(|it| it.status == 409 && it.code != "BlobAlreadyExists");
        if matches!(error, Error::AlreadyExists { .. }) && !is_conflict {
            Failure::exists()
        } else if matches!(error, Error::NotImplemented { .. })
            || response.is_some_and(|it| it.status == 501 && !it.mentions(&KMS_PHRASES))
        {
            Failure::new(format!("{}; {}", self.cause(error), crate::probe::CREATE_REMEDY))
        } else {
            self.request(error)
        }
    }

    /// Explains any other failed request.
    pub(super) fn request(&self, error: &Error) -> Failure {
        let cause = self.cause(error);
        let (remedy, transience) = match Response::of(error) {
            Some(response) => (self.remedy(&response), response.transience()),
            None if cause.contains("certificate") => (
                format!("check the certificate of {}, or name its CA's file in SSL_CERT_FILE", self.server),
                Transience::Permanent,
            ),
            None if cause.contains("InvalidContentType") => (self.protocol_remedy(), Transience::Permanent),
            None if is_connection_error(error) => (self.connection_remedy(), Transience::Brief),
            None => (self.protocol_remedy(), Transience::Permanent),
        };
        Failure { transience, ..Failure::new(format!("{cause}; {remedy}")) }
    }

    fn cause(&self, error: &Error) -> String {
        let text = match Response::of(error) {
            Some(Response { status: 200, code, .. }) => format!("the server returned the error {code}"),
            Some(Response { status, code, .. }) => format!("the server returned HTTP {status} {code}"),
            None => root_cause(error),
        };
        sanitize(&text, &self.secrets)
    }

    fn protocol_remedy(&self) -> String {
        format!("check that {} is the API of the object store, with the right scheme and port", self.server)
    }

    fn remedy(&self, response: &Response) -> String {
        let credentials = &self.credentials;
        let is_s3 = self.provider == Provider::S3;
        if response.has_code(&MISSING_BUCKET_CODES) {
            format!("the bucket '{}' does not exist: create it, or correct the URL", self.bucket)
        } else if response.has_code(&["InvalidBucketName"]) {
            "correct the bucket's name in the URL".to_owned()
        } else if response.has_code(&CREDENTIAL_CODES) || response.status == 401 {
            format!("the credentials are wrong or have expired: check {credentials}")
        } else if response.has_code(&["RequestTimeTooSkewed"]) {
            "correct this machine's clock".to_owned()
        } else if is_s3 && (response.has_code(&REGION_CODES) || response.status == 301) {
            let region = response.region.as_deref().unwrap_or("the bucket's region");
            format!("set AWS_REGION to {}", sanitize(region, &self.secrets))
        } else if response.has_code(&ARCHIVE_CODES) {
            "the object is archived: restore it to a storage class that can be read at once, and exclude the prefix from \
             the lifecycle rules that archive objects".to_owned()
        } else if response.mentions(&LOCK_PHRASES) {
            "Object Lock, a retention policy or a hold protects the object: Chronik must be able to delete keys, so \
             protect the objects' versions instead".to_owned()
        } else if response.status == 429
            || response.has_code(&["KMS.ThrottlingException", "ServerBusy", "SlowDown"])
        {
            format!("{} limits the request rate: try again later, or raise its limit", self.server)
        } else if response.mentions(&KMS_PHRASES) {
            let key = if is_s3 { "AWS_SSE_KMS_KEY_ID or the bucket's key" } else { "the bucket's key" };
            format!(
                "the KMS key cannot be used: check {key}, and the permission to encrypt and decrypt with it"
            )
        } else if response.status == 400 && response.mentions(&["object lock", "missingcontentmd5"]) {
            "Object Lock needs a checksum: use a server that accepts AWS_CHECKSUM_ALGORITHM=sha256".to_owned()
        } else if response.status == 403 || response.has_code(&["AccessDenied"]) {
            format!(
                "access is denied: check {credentials}, and allow them to read, write, list and delete objects"
            )
        } else if response.transience() != Transience::Permanent
            || response.status == 409
            || response.status == 507
        {
            format!("check the state of {}", self.server)
        } else {
            self.protocol_remedy()
        }
    }
}
