//! AWS profiles, and other files with credentials.

use std::fs;

use tempfile::TempDir;

use super::mock::{Fault, Mock, error};
use super::*;
use crate::location::Provider;
use crate::settings::Settings;

const CREDENTIALS: &str = "[default]\naws_access_key_id=DEFAULTKEY\naws_secret_access_key=hunter2\n\n# A comment\n[backup]\n\
    aws_access_key_id = BACKUPKEY ; the new one\naws_secret_access_key = hunter2\naws_session_token = a==\n\
    [half]\naws_access_key_id = HALF\n[role]\naws_access_key_id = A\naws_secret_access_key = hunter2\n";
const CONFIG: &str = "[default]\nregion = eu-north-1\n[profile backup]\nsts =\n  region = other\nregion = eu-west-3\n\
    services = local\n[services local]\ns3 =\n  endpoint_url = http://127.0.0.1:1\n[profile role]\nrole_arn = arn\n\
    source_profile = role\n[profile sso]\nsso_session = a\n[profile process]\ncredential_process = hunter2\n";
const ENCODINGS: [fn(&str) -> Vec<u8>; 3] = [
    |text| text.into(),
    |text| format!("\u{feff}{}", text.replace('\n', "\r\n")).into(),
    |text| format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect(),
];

fn home(encode: fn(&str) -> Vec<u8>) -> TempDir {
    let home = tempfile::tempdir().unwrap();
    fs::create_dir(home.path().join(".aws")).unwrap();
    fs::write(home.path().join(".aws/credentials"), encode(CREDENTIALS)).unwrap();
    fs::write(home.path().join(".aws/config"), encode(CONFIG)).unwrap();
    home
}

/// Variables without keys, with which a client can reach only the mock.
fn keyless(mock: &Mock, home: &TempDir, others: &[(&str, &str)]) -> Variables {
    let own = [
        ("HOME", home.path().to_str().unwrap()),
        ("AWS_ENDPOINT_URL", &mock.url),
        ("AWS_METADATA_ENDPOINT", &mock.url),
    ];
    variables(&[&own, others].concat())
}

#[test]
fn profile_supplies_what_the_variables_lack() {
    let mock = Mock::start();
    let (id, secret) = (("AWS_ACCESS_KEY_ID", "OWNKEY"), ("AWS_SECRET_ACCESS_KEY", "secret"));
    let home = home(ENCODINGS[0]);
    for (others, key, region) in [
        (&[][..], "DEFAULTKEY", "eu-north-1"),
        (&[("AWS_PROFILE", "backup")], "BACKUPKEY", "eu-west-3"),
        (&[("AWS_PROFILE", "backup"), ("AWS_REGION", "us-west-1")], "BACKUPKEY", "us-west-1"),
        (&[("AWS_PROFILE", "backup"), id, secret], "OWNKEY", "eu-west-3"),
        (&[("AWS_PROFILE", "missing"), id, secret], "OWNKEY", "us-east-1"),
        (&[id, secret], "OWNKEY", "us-east-1"),
    ] {
        let variables = keyless(&mock, &home, others);
        let opened = client::connect(&"s3://bucket".parse().unwrap(), &variables, Caller::Command, PATIENT);
        put(&opened.unwrap().store, "a", PutMode::Overwrite).unwrap();
        let headers = mock.take_requests().remove(0).headers;
        assert!([key, region].iter().all(|part| headers["authorization"].contains(part)), "{others:?}");
        assert_eq!(headers.contains_key("x-amz-security-token"), key == "BACKUPKEY");
    }
}

#[test]
fn rotated_keys_of_a_profile_are_used_and_expired_ones_are_named() {
    let (mock, home) = (Mock::start(), home(ENCODINGS[0]));
    let variables = keyless(&mock, &home, &[]);
    let opened = client::connect(&"s3://bucket".parse().unwrap(), &variables, Caller::Command, PATIENT);
    let store = opened.unwrap().store;
    // An incomplete file and a garbled key leave the last keys in use.
    let rotated = CREDENTIALS.replace("DEFAULTKEY", "NEWKEY");
    for text in [rotated, "[default]".to_owned(), CREDENTIALS.replace("DEFAULTKEY", "ö")] {
        fs::write(home.path().join(".aws/credentials"), text).unwrap();
        put(&store, "a", PutMode::Overwrite).unwrap();
        assert!(mock.take_requests()[0].headers["authorization"].contains("NEWKEY"));
    }
    mock.set_faults(|request| Some(error(400, "ExpiredToken", request)));
    let message = put(&store, "a", PutMode::Overwrite).unwrap_err().to_string();
    assert!(message.contains("profile 'default' in ~/.aws/credentials"), "{message}");
}

#[test]
fn profile_reads_the_same_in_every_encoding() {
    for home in ENCODINGS.map(home) {
        let resolve = |name| {
            let given = variables(&[("HOME", home.path().to_str().unwrap()), ("AWS_PROFILE", name)]);
            Settings::resolve(Provider::S3, &given).unwrap().variables
        };
        assert_eq!(resolve("default").get("AWS_ACCESS_KEY_ID"), Some("DEFAULTKEY"));
        assert_eq!(resolve("backup").get("AWS_SESSION_TOKEN"), Some("a=="));
        assert_eq!(resolve("backup").get("AWS_ENDPOINT_URL"), Some("http://127.0.0.1:1"));
    }
}

#[test]
fn unusable_profile_stops_the_probe_but_not_a_restart() {
    let (mock, home, location) = (Mock::start(), home(ENCODINGS[0]), "s3://bucket".parse().unwrap());
    for (name, value, cause) in [
        ("AWS_PROFILE", "missing", "does not exist"),
        ("AWS_PROFILE", "half", "lacks aws_secret_access_key"),
        ("AWS_PROFILE", "role", "role_arn"),
        ("AWS_PROFILE", "sso", "sso_session"),
        ("AWS_DEFAULT_PROFILE", "process", "credential_process"),
        ("AWS_SHARED_CREDENTIALS_FILE", "~/missing", "No such file"),
    ] {
        let variables = keyless(&mock, &home, &[(name, value)]);
        let refusal = crate::probe::probe_with(&location, &variables, PATIENT).unwrap_err().to_string();
        let warnings = client::connect(&location, &variables, SMALL_NODE, PATIENT).unwrap().warnings;
        for text in [refusal, warnings.concat()] {
            assert!(text.contains(name) && text.contains(cause) && !text.contains("hunter2"), "{text}");
        }
    }
    assert!(mock.take_requests().is_empty());
}

#[test]
fn rotated_token_reads_the_same_in_every_encoding() {
    let (mock, issuer, home) = (Mock::start(), Mock::start(), tempfile::tempdir().unwrap());
    let path = home.path().join("token");
    let expired =
        r#"{"AccessKeyId":"k","SecretAccessKey":"s","Token":"t","Expiration":"2020-01-01T00:00:00Z"}"#;
    issuer.set_faults(move |_| Some(Fault::Reply(200, expired.to_owned())));
    fs::write(&path, "the first token\n").unwrap();
    let source = [
        ("AWS_CONTAINER_CREDENTIALS_FULL_URI", &*issuer.url),
        ("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", path.to_str().unwrap()),
    ];
    let store = connect("s3://bucket", &keyless(&mock, &home, &source), PATIENT).unwrap();
    for (number, encode) in ENCODINGS.iter().enumerate() {
        fs::write(&path, encode(&format!("token-{number}\n"))).unwrap();
        put(&store, "a", PutMode::Overwrite).unwrap();
        assert_eq!(issuer.take_requests()[0].headers["authorization"], format!("token-{number}"));
    }
}

#[test]
fn google_key_is_used_or_refused_by_its_type_in_every_encoding() {
    let (mock, file) = (Mock::start(), tempfile::NamedTempFile::new().unwrap());
    let open = |name| {
        let variables = variables(&[("GOOGLE_BASE_URL", &mock.url), (name, file.path().to_str().unwrap())]);
        connect("gs://bucket", &variables, PATIENT)
    };
    for encode in ENCODINGS {
        let key = r#"{"private_key": "", "private_key_id": "", "client_email": "", "disable_oauth": true}"#;
        fs::write(&file, encode(key)).unwrap();
        open("GOOGLE_SERVICE_ACCOUNT").unwrap();
        fs::write(&file, encode("{\"type\": \"external_account\"}\n")).unwrap();
        for name in ["GOOGLE_APPLICATION_CREDENTIALS", "GOOGLE_SERVICE_ACCOUNT"] {
            let message = open(name).unwrap_err().to_string();
            assert!(message.contains(&format!("{name} have the type external_account")), "{message}");
        }
    }
}
