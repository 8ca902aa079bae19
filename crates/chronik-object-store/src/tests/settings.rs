//! The providers' variables.

use super::mock::{Fault, KEY_ID, Mock, error};
use super::*;
use crate::location::Provider;
use crate::settings::Settings;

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

#[test]
fn kms_key_alone_turns_encryption_on() {
    let mock = Mock::start();
    let store =
        connect("s3://bucket", &mock.variables(&[("AWS_SSE_KMS_KEY_ID", "alias/a")]), PATIENT).unwrap();
    put(&store, "a", PutMode::Overwrite).unwrap();
    let headers = mock.take_requests().remove(0).headers;
    assert_eq!(headers["x-amz-server-side-encryption"], "aws:kms");
    assert_eq!(headers["x-amz-server-side-encryption-aws-kms-key-id"], "alias/a");
}

#[test]
fn variable_without_effect_is_unsupported_unless_another_replaces_it() {
    let keys = &[("AWS_ACCESS_KEY_ID", "a"), ("AWS_SECRET_ACCESS_KEY", "b")][..];
    for (provider, name, replacement) in [
        (Provider::S3, "AWS_ROLE_ARN", keys),
        (Provider::S3, "AWS_SECRET_KEY", keys),
        (Provider::S3, "AWS_CONTAINER_CREDENTIALS_FULL_URI", keys),
        (Provider::S3, "AWS_USE_FIPS_ENDPOINT", &[("AWS_ENDPOINT_URL", "a")]),
        (Provider::S3, "AWS_SSE_CUSTOMER_KEY_BASE64", &[("AWS_SERVER_SIDE_ENCRYPTION", "sse-c")]),
        (Provider::Google, "STORAGE_EMULATOR_HOST", &[("GOOGLE_BASE_URL", "a")]),
        (Provider::Google, "GOOGLE_CLOUD_UNIVERSE_DOMAIN", &[("GOOGLE_BASE_URL", "a")]),
        (Provider::Google, "GOOGLE_CREDENTIALS", &[("GOOGLE_BEARER_TOKEN", "a")]),
        (Provider::Azure, "AZURE_CLIENT_CERTIFICATE_PATH", &[("AZURE_STORAGE_KEY", "a")]),
        (Provider::Azure, "AZURE_CLIENT_SECRET", &[("AZURE_CLIENT_ID", "a"), ("AZURE_TENANT_ID", "b")]),
    ] {
        let unsupported = |others: &[_]| {
            Settings::resolve(provider, &variables(&[&[(name, "true")], others].concat()))
                .unwrap()
                .unsupported
                .concat()
        };
        assert!(unsupported(&[]).starts_with(name), "{name}");
        assert_eq!(unsupported(replacement), "");
    }
}

#[test]
fn unknown_variable_is_a_warning() {
    let given =
        variables(&[("AWS_REGOIN", "a"), ("AWS_REGION", "a"), ("AWS_EXECUTION_ENV", "a"), ("AZURE_X", "a")]);
    let settings = Settings::resolve(Provider::S3, &given).unwrap();
    assert_eq!(settings.warnings, ["Chronik does not read AWS_REGOIN; check the spelling"]);
    assert!(settings.unsupported.is_empty());
}

#[test]
fn azure_endpoint_follows_the_suffix() {
    let resolve = |fields: &str| {
        let given = variables(&[("AZURE_STORAGE_CONNECTION_STRING", &format!("AccountName=me;{fields}"))]);
        Settings::resolve(Provider::Azure, &given).map(|settings| settings.variables)
    };
    for (fields, endpoint) in [
        ("EndpointSuffix=cloud.invalid", Some("https://me.blob.cloud.invalid")),
        (
            "DefaultEndpointsProtocol=http; endpointsuffix=cloud.invalid;",
            Some("http://me.blob.cloud.invalid"),
        ),
        ("EndpointSuffix=cloud.invalid;BlobEndpoint=http://127.0.0.1", Some("http://127.0.0.1")),
        ("DefaultEndpointsProtocol=http;EndpointSuffix=core.windows.net", None),
    ] {
        assert_eq!(resolve(fields).unwrap().get("AZURE_STORAGE_ENDPOINT"), endpoint);
    }
    assert!(resolve("EndpointSuffix=a b").err().unwrap().contains("EndpointSuffix"));
    assert!(resolve("UseDevelopmentStorage=true").unwrap().is_true("AZURE_STORAGE_USE_EMULATOR"));
}
