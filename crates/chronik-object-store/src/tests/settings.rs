//! The providers' variables.

use super::mock::{Fault, KEY_ID, Mock, error};
use super::*;

#[test]
fn untidy_variables_work_and_loopback_bypasses_the_proxy() {
    let (mock, proxy) = (Mock::start(), Mock::start());
    let variables = mock.variables(&[
        ("AWS_ENDPOINT_URL", ""),
        ("AWS_ENDPOINT", &format!(" {}/\r\n", mock.url.to_uppercase())),
        ("AWS_ACCESS_KEY_ID", &format!("\u{feff}{KEY_ID}\r")),
        ("AWS_DEFAULT_REGION", "us-west-1"),
        ("AWS_REGION", "eu-west-1\n"),
        ("AWS_SESSION_TOKEN", " "),
        ("AWS_BUCKET", "other"),
        ("HTTP_PROXY", &proxy.url),
    ]);
    put(&connect("s3://bucket", &variables, PATIENT).unwrap(), "a", PutMode::Overwrite).unwrap();
    let request = mock.take_requests().remove(0);
    let authorization = &request.headers["authorization"];
    assert!(authorization.contains(&format!("={KEY_ID}/")) && authorization.contains("/eu-west-1/"));
    assert!(!request.headers.contains_key("x-amz-security-token"));
    assert_eq!(request.headers["x-amz-content-sha256"].len(), 64, "without TLS, the payload is signed");
    assert_eq!((request.target.as_str(), proxy.take_requests().len()), ("/bucket/a", 0));
}

#[test]
fn invalid_variable_is_named_without_its_value() {
    let mock = Mock::start();
    for (name, value) in [
        ("AWS_ENDPOINT_URL", "hunter2:9000"),
        ("AWS_ENDPOINT_URL", "http://key:hunter2@127.0.0.1"),
        ("AWS_ENDPOINT_URL", "http://127.0.0.1/?hunter2"),
        ("AWS_ENDPOINT_URL", "http://127.0.0.1:hunter2"),
        ("AWS_ACCESS_KEY_ID", "hunter2\nmore"),
        ("AWS_SECRET_ACCESS_KEY", ""),
        ("AWS_ALLOW_HTTP", "false"),
    ] {
        let message =
            connect("s3://bucket", &mock.variables(&[(name, value)]), PATIENT).unwrap_err().to_string();
        assert!(message.contains(name) && !message.contains("hunter2"), "{message}");
    }
    let without_keys = variables(&[("AWS_ENDPOINT_URL", &mock.url), ("AWS_EC2_METADATA_DISABLED", "true")]);
    assert!(
        connect("s3://bucket", &without_keys, PATIENT).unwrap_err().to_string().contains("no credentials")
    );
}

#[test]
fn malformed_google_key_is_not_repeated() {
    let mock = Mock::start();
    for (name, value) in [
        ("GOOGLE_SERVICE_ACCOUNT", r#"{"private_key": "hunter2"}"#),
        ("GOOGLE_SERVICE_ACCOUNT_KEY", r#""hunter2""#),
    ] {
        let variables = variables(&[("GOOGLE_BASE_URL", &mock.url), (name, value)]);
        let message = connect("gs://bucket", &variables, PATIENT).unwrap_err().to_string();
        assert!(message.contains("gs://bucket") && !message.contains("hunter2"), "{message}");
    }
}

#[test]
fn google_requests_have_the_token_and_the_condition() {
    let mock = Mock::start();
    let variables = variables(&[("GOOGLE_BASE_URL", &mock.url), ("GOOGLE_BEARER_TOKEN", "hunter2")]);
    let store = connect("gs://bucket/prefix", &variables, PATIENT).unwrap();
    mock.set_faults(|request| Some(error(412, "PreconditionFailed", request)));
    assert_eq!(put(&store, "owner/1", PutMode::Create).unwrap_err().kind, BucketErrorKind::Exists);
    let request = mock.take_requests().remove(0);
    assert_eq!(request.target, "/bucket/prefix/owner/1");
    assert_eq!(request.headers["authorization"], "Bearer hunter2");
    assert_eq!(request.headers["x-goog-if-generation-match"], "0");
}

#[test]
fn azure_connection_string_is_used_and_its_signature_stays_hidden() {
    let mock = Mock::start();
    let connection =
        format!("AccountName=me;BlobEndpoint={}/me;SharedAccessSignature=sv=1&sig=hunter2", mock.url);
    let variables =
        variables(&[("AZURE_STORAGE_CONNECTION_STRING", &connection), ("IDENTITY_ENDPOINT", &mock.url)]);
    let store = connect("az://container/prefix", &variables, PATIENT).unwrap();
    mock.set_faults(|request| Some(error(409, "BlobAlreadyExists", request)));
    assert_eq!(put(&store, "owner/1", PutMode::Create).unwrap_err().kind, BucketErrorKind::Exists);
    assert_eq!(mock.take_requests()[0].target, "/me/container/prefix/owner/1?sv=1&sig=hunter2");
    let failure = || block_on(store.get("owner/1", None)).unwrap_err().message;
    mock.set_faults(|request| Some(error(404, "ContainerNotFound", request)));
    let missing = failure();
    assert!(missing.contains("'container' does not exist") && !missing.contains("hunter2"), "{missing}");
    mock.set_faults(|_| Some(Fault::Raw(String::new())));
    let closed = failure();
    assert!(closed.contains("is reachable") && !closed.contains("hunter2"), "{closed}");
}
