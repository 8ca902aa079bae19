//! Turns the library's errors into a cause and a remedy.
//!
//! The library's text contains the request's URL and the response's body, which may repeat a key id, a token or a
//! signature. Only the status, the error code and the expected region are taken from a response. The library has no
//! public type for them, so they are found in its text.

use object_store::Error;
use object_store::client::HttpError;

use crate::failure::{Failure, chain, root_cause, sanitize};
use crate::http::Endpoint;
use crate::location::Provider;
use crate::variables::Variables;

/// The longest error code or region that is taken from a response.
const WORD_BYTES_MAX: usize = 48;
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

/// An error response.
struct Response {
    /// 200 for the failure of one key in a bulk deletion.
    status: u16,
    /// Empty if the body has none.
    code: String,
    region: Option<String>,
}

impl Response {
    fn of(error: &Error) -> Option<Self> {
        let text = chain(error).map(ToString::to_string).collect::<Vec<_>>().join(" ");
        let word = |start: &str, end: char| {
            let (word, _) = text.split_once(start)?.1.split_once(end)?;
            let is_word = word.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
            (is_word && word.len() <= WORD_BYTES_MAX).then(|| word.to_owned())
        };
        let status = match word("status code: ", ' ').and_then(|status| status.parse().ok()) {
            Some(status) => status,
            None if text.contains("Received redirect without LOCATION") => 301,
            None if text.contains("(code: ") || text.contains("Server returned error response") => 200,
            None => return None,
        };
        let code = word("<Code>", '<').or_else(|| word("(code: ", ')')).unwrap_or_default();
        Some(Self { status, code, region: word("<Region>", '<') })
    }

    fn has_code(&self, codes: &[&str]) -> bool {
        codes.contains(&self.code.as_str())
    }

    fn is_transient(&self) -> bool {
        matches!(self.status, 408 | 429 | 500 | 502..=504)
            || self.has_code(&["InternalError", "RequestTimeout"])
    }
}

/// Whether a range starts at or after the end of its object.
pub(super) fn is_beyond_end(error: &Error) -> bool {
    Response::of(error).is_some_and(|response| response.status == 416)
}

fn is_connection_error(error: &Error) -> bool {
    chain(error).any(<dyn std::error::Error>::is::<HttpError>)
}

/// Explains the errors of one bucket.
pub(super) struct Explainer {
    provider: Provider,
    bucket: String,
    /// The server, for remedies.
    server: String,
    secrets: Vec<String>,
}

impl Explainer {
    pub(super) fn new(
        provider: Provider,
        bucket: &str,
        endpoint: Option<&Endpoint>,
        variables: &Variables,
    ) -> Self {
        let server = match (endpoint, provider) {
            (Some(endpoint), _) => format!("{} ({})", endpoint.url, endpoint.variable),
            (None, Provider::S3) => "Amazon S3 (AWS_ENDPOINT_URL selects another server)".to_owned(),
            (None, Provider::Google) => "Google Cloud Storage".to_owned(),
            (None, Provider::Azure) => "the Azure storage account (AZURE_STORAGE_ACCOUNT_NAME)".to_owned(),
        };
        Self { provider, bucket: bucket.to_owned(), server, secrets: variables.secrets(provider) }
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
        Failure { is_transient: self.request(error).is_transient, ..Failure::new(text) }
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
        } else if matches!(error, Error::NotImplemented { .. }) || response.is_some_and(|it| it.status == 501)
        {
            Failure::new(format!("{}; {}", self.cause(error), crate::probe::CREATE_REMEDY))
        } else {
            self.request(error)
        }
    }

    /// Explains any other failed request.
    pub(super) fn request(&self, error: &Error) -> Failure {
        let cause = self.cause(error);
        let (remedy, is_transient) = match Response::of(error) {
            Some(response) => (self.remedy(&response), response.is_transient()),
            None if cause.contains("certificate") => (
                format!("check the certificate of {}, or name its CA's file in SSL_CERT_FILE", self.server),
                false,
            ),
            None if cause.contains("InvalidContentType") => (self.protocol_remedy(), false),
            None if is_connection_error(error) => (self.connection_remedy(), true),
            None => (self.protocol_remedy(), false),
        };
        Failure { is_transient, ..Failure::new(format!("{cause}; {remedy}")) }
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
        let credentials = self.provider.credential_variables();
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
        } else if response.status == 403 || response.has_code(&["AccessDenied"]) {
            format!(
                "access is denied: check {credentials}, and allow them to read, write, list and delete objects"
            )
        } else if response.is_transient() || response.status == 409 || response.status == 507 {
            format!("check the state of {}", self.server)
        } else {
            self.protocol_remedy()
        }
    }
}
