//! Operations on a server that fails in various ways.

use super::mock::{Fault, KEY_ID, Mock, Request, error, response};
use super::*;
use crate::probe::probe_with;

pub(super) fn probe(mock: &Mock, timeout: Duration) -> Result<(), String> {
    let location = "s3://bucket/prefix".parse().unwrap();
    probe_with(&location, &mock.variables(&[]), timeout).map_err(|error| error.to_string())
}

/// A fault for the first `count` requests.
pub(super) fn first(mut count: usize, fault: fn(&Request) -> Fault) -> impl FnMut(&Request) -> Option<Fault> {
    move |request| {
        count = count.checked_sub(1)?;
        Some(fault(request))
    }
}

#[test]
fn bucket_stays_within_its_prefix() {
    let mock = Mock::start();
    check_contract(&connect("s3://bucket", &mock.variables(&[]), PATIENT).unwrap());
    mock.state.lock().objects.insert("prefix2/data/1".to_owned(), "other".to_owned());
    probe(&mock, PATIENT).unwrap();
    check_contract(&mock.store(PATIENT));
    assert_eq!(mock.state.lock().objects.keys().collect::<Vec<_>>(), ["prefix2/data/1"]);
}

#[test]
fn error_has_a_remedy_and_no_credential() {
    let mock = Mock::start();
    let store = mock.store(PATIENT);
    for (status, code, remedy) in [
        (403, "InvalidAccessKeyId", "credentials are wrong"),
        (403, "SignatureDoesNotMatch", "AWS_SECRET_ACCESS_KEY"),
        (403, "AccessDenied", "access is denied"),
        (403, KEY_ID, "access is denied"),
        (403, "RequestTimeTooSkewed", "clock"),
        (404, "NoSuchBucket", "the bucket 'bucket' does not exist"),
        (400, "AuthorizationHeaderMalformed", "set AWS_REGION to eu-west-1"),
        (301, "PermanentRedirect", "set AWS_REGION"),
        (405, "<html>", "is the API of the object store"),
        (503, "SlowDown", "HTTP 503 SlowDown"),
    ] {
        mock.set_faults(move |request| Some(error(status, code, request)));
        for (action, error) in [
            ("write", put(&store, "data/1", PutMode::Overwrite).unwrap_err()),
            ("create", put(&store, "data/1", PutMode::Create).unwrap_err()),
            ("read", block_on(store.get("data/1", None)).unwrap_err()),
            ("list", block_on(store.list("data/")).unwrap_err()),
            ("delete", block_on(store.delete(vec!["data/1".to_owned()])).unwrap_err()),
        ] {
            let BucketError { kind, message } = error;
            assert_eq!(kind, BucketErrorKind::Failed, "{message}");
            assert!(message.starts_with(&format!("cannot {action} s3://bucket/prefix/data/")), "{message}");
            assert!(message.contains(remedy), "{message}");
            assert!(![KEY_ID, "Signature=", "\n"].iter().any(|text| message.contains(text)), "{message}");
        }
    }
}

#[test]
fn denied_key_of_a_bulk_deletion_is_an_error() {
    let mock = Mock::start();
    let denial = "<Error><Key>prefix/a</Key><Code>AccessDenied</Code><Message>No</Message></Error>";
    mock.set_faults(move |_| Some(Fault::Reply(200, format!("<DeleteResult>{denial}</DeleteResult>"))));
    let error = block_on(mock.store(PATIENT).delete(vec!["a".to_owned(), "b".to_owned()])).unwrap_err();
    assert!(error.message.contains("a and 1 more") && error.message.contains("access is denied"), "{error}");
}

#[test]
fn only_transient_failures_are_retried_and_only_twice() {
    let mock = Mock::start();
    let store = mock.store(PATIENT);
    let outcome = || (put(&store, "a", PutMode::Overwrite).is_ok(), mock.take_requests().len());
    mock.set_faults(first(2, |request| error(503, "SlowDown", request)));
    assert_eq!(outcome(), (true, 3));
    mock.set_faults(first(1, |_| Fault::LoseReply));
    assert_eq!(outcome(), (true, 2));
    mock.set_faults(|request| Some(error(500, "InternalError", request)));
    assert_eq!(outcome(), (false, 3));
    mock.set_faults(|request| Some(error(403, "AccessDenied", request)));
    assert_eq!(outcome(), (false, 1));
}

#[test]
fn creation_with_an_unknown_outcome_does_not_report_another_writer() {
    let mock = Mock::start();
    let store = mock.store(PATIENT);
    mock.set_faults(first(1, |_| Fault::LoseReply));
    assert_eq!(put(&store, "owner/1", PutMode::Create).unwrap_err().kind, BucketErrorKind::Failed);
    assert_eq!(keys(&store, "owner/"), ["owner/1"]);
    mock.set_faults(first(1, |request| error(409, "ConditionalRequestConflict", request)));
    assert_eq!(put(&store, "owner/2", PutMode::Create).unwrap_err().kind, BucketErrorKind::Failed);
}

#[test]
fn malformed_response_is_an_error() {
    let mock = Mock::start();
    let store = mock.store(PATIENT);
    let announcing =
        |length: &str| response(200, "", "abc").replace("Length: 3", &format!("Length: {length}"));
    for text in [announcing("9"), announcing("9223372036854775807"), "not HTTP".to_owned()] {
        mock.set_faults(move |_| Some(Fault::Raw(text.clone())));
        assert_eq!(block_on(store.get("a", None)).unwrap_err().kind, BucketErrorKind::Failed);
    }
    mock.set_faults(|_| Some(Fault::Reply(200, "the whole object".to_owned())));
    assert_eq!(block_on(store.get("a", Some(1..2))).unwrap_err().kind, BucketErrorKind::Failed);
}

#[test]
fn every_operation_on_a_hung_server_times_out() {
    let mock = Mock::start();
    mock.set_faults(|_| Some(Fault::Hang));
    let store = mock.store(SHORT);
    for error in [
        put(&store, "a", PutMode::Overwrite).unwrap_err(),
        block_on(store.get("a", None)).unwrap_err(),
        block_on(store.list("a/")).unwrap_err(),
        block_on(store.list_prefixes("a/")).unwrap_err(),
        block_on(store.delete(vec!["a".to_owned()])).unwrap_err(),
    ] {
        assert!(error.message.contains("timed out") && error.message.contains(&mock.url), "{error}");
    }
    assert!(probe(&mock, SHORT).unwrap_err().contains("is reachable"));
}

#[test]
fn hung_writes_delay_neither_reads_nor_the_drop() {
    let mock = Mock::start();
    let store = mock.store(Duration::from_hours(1));
    put(&store, "a", PutMode::Overwrite).unwrap();
    mock.take_requests();
    mock.set_faults(|request| (request.method == "PUT").then_some(Fault::Hang));
    let writes: Vec<_> = (0..100).map(|_| store.put("b", Bytes::new(), PutMode::Overwrite)).collect();
    mock.wait_for_requests(TRANSFERS_MIN);
    assert_eq!(block_on(store.get("a", Some(0..2))).unwrap(), "01");
    assert_eq!(keys(&store, ""), ["a"]);
    assert_eq!(mock.take_requests().len(), TRANSFERS_MIN + 2);
    drop(store);
    for write in writes {
        assert!(block_on(write).unwrap_err().message.contains("stopped"));
    }
}

#[test]
fn reads_and_writes_in_flight_follow_the_nodes_limit() {
    for (transfers_max, expected) in [(TRANSFERS_MIN, [8, 32]), (16, [16, 48])] {
        let (mock, location) = (Mock::start(), "s3://bucket".parse().unwrap());
        mock.set_faults(|request| (!request.target.contains("list-type")).then_some(Fault::Hang));
        let caller = Caller::Node { transfers_max };
        let store = client::connect(&location, &mock.variables(&[]), caller, PATIENT).unwrap().store;
        for _ in 0..60 {
            drop((store.put("a", Bytes::new(), PutMode::Overwrite), store.get("a", None)));
        }
        mock.wait_for_requests(expected.iter().sum());
        assert!(keys(&store, "").is_empty());
        let requests = mock.take_requests();
        let count =
            |method| requests.iter().filter(|it| it.method == method && it.target == "/bucket/a").count();
        assert_eq!(["PUT", "GET"].map(count), expected);
    }
}

#[test]
fn probe_detects_each_missing_operation_and_cleans_up() {
    type Faults = fn(&Request) -> Option<Fault>;
    let cases: [(Faults, &str); 5] = [
        (|_| Some(Fault::IgnoreCondition), "needs create-only writes"),
        (
            |it| it.headers.contains_key("if-none-match").then(|| error(501, "NotImplemented", it)),
            "create-only",
        ),
        (|it| it.target.contains("list-type").then(|| error(403, "AccessDenied", it)), "cannot list"),
        (|it| (it.method == "GET").then(|| Fault::Reply(200, "cached".to_owned())), "other bytes"),
        (|it| (it.method == "POST").then(|| error(403, "AccessDenied", it)), "cannot delete"),
    ];
    for (faults, expected) in cases {
        let mock = Mock::start();
        mock.set_faults(faults);
        let message = probe(&mock, PATIENT).unwrap_err();
        assert!(message.contains(expected), "{message}");
        assert_eq!(mock.state.lock().objects.is_empty(), expected != "cannot delete");
    }
}

#[test]
fn writes_resume_after_a_failed_credential_refresh() {
    let (mock, issuer) = (Mock::start(), Mock::start());
    let token_file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&token_file, "pod-token").unwrap();
    let variables = variables(&[
        ("AWS_ENDPOINT_URL", &mock.url),
        ("AWS_EC2_METADATA_DISABLED", "true"),
        ("AWS_METADATA_ENDPOINT", &issuer.url),
        ("AWS_CONTAINER_CREDENTIALS_FULL_URI", &issuer.url),
        ("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", token_file.path().to_str().unwrap()),
    ]);
    let store = connect("s3://bucket", &variables, PATIENT).unwrap();
    // These credentials have expired when they arrive, so that each request refreshes them.
    let issue = |key_id: &str| {
        let json = format!(
            r#"{{"AccessKeyId":"{key_id}","SecretAccessKey":"s","Token":"t","Expiration":"2020-01-01T00:00:00Z"}}"#
        );
        issuer.set_faults(move |_| Some(Fault::Reply(200, json.clone())));
        put(&store, "a", PutMode::Overwrite).unwrap();
        assert!(mock.take_requests()[0].headers["authorization"].contains(key_id));
    };
    issue("FIRSTKEY");
    issuer.set_faults(|request| Some(error(404, "NotFound", request)));
    let BucketError { kind, message } = block_on(store.get("a", None)).unwrap_err();
    assert_eq!(kind, BucketErrorKind::Failed);
    assert!(message.contains("cannot get credentials") && !message.contains("pod-token"), "{message}");
    put(&store, "a", PutMode::Overwrite).unwrap_err();
    issue("SECONDKEY");
}
