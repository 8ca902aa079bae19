//! Buckets that limit requests, lock objects or archive them.

use std::time::Instant;

use super::mock::{Fault, Mock, Request, error, response};
use super::s3::{first, probe};
use super::*;

/// A client of each provider, with static credentials.
fn stores(mock: &Mock) -> [Store; 3] {
    let variables = mock.variables(&[
        ("GOOGLE_BASE_URL", &mock.url),
        ("GOOGLE_BEARER_TOKEN", "token"),
        ("AZURE_STORAGE_ENDPOINT", &mock.url),
        ("AZURE_STORAGE_ACCOUNT_NAME", "me"),
        ("AZURE_STORAGE_ACCOUNT_KEY", "a2V5"),
    ]);
    ["s3://bucket", "gs://bucket", "az://bucket"].map(|url| connect(url, &variables, PATIENT).unwrap())
}

fn has_checksum(request: &Request) -> bool {
    request.headers.contains_key("x-amz-checksum-sha256")
}

#[test]
fn probe_passes_with_one_write_per_key_and_second() {
    for status in [429, 503] {
        let (mock, mut written_at) = (Mock::start(), BTreeMap::<String, Instant>::new());
        mock.set_faults(move |request| {
            let key = match request.method.as_str() {
                "PUT" => request.target.strip_prefix("/bucket/")?,
                _ => request.body.split_once("<Key>")?.1.split_once('<')?.0,
            };
            let last = written_at.insert(key.to_owned(), Instant::now())?;
            (last.elapsed() < Duration::from_secs(1)).then(|| error(status, "SlowDown", request))
        });
        probe(&mock, PATIENT).unwrap();
        assert!(mock.state.lock().objects.is_empty());
    }
}

#[test]
fn throttled_creation_is_repeated_and_still_finds_another_writer() {
    let mock = Mock::start();
    let store = mock.store(PATIENT);
    mock.set_faults(first(2, |request| error(503, "SlowDown", request)));
    put(&store, "checkpoints/1/1", PutMode::Create).unwrap();
    mock.set_faults(first(1, |request| error(429, "", request)));
    assert_eq!(put(&store, "checkpoints/1/1", PutMode::Create).unwrap_err().kind, BucketErrorKind::Exists);
    mock.set_faults(|request| Some(error(429, "", request)));
    assert!(put(&store, "a", PutMode::Create).unwrap_err().message.contains("limits the request rate"));
}

#[test]
fn checksums_are_sent_once_the_bucket_demands_them() {
    let mock = Mock::start();
    let store = mock.store(PATIENT);
    let write = |store: &Store, key| {
        put(store, key, PutMode::Create).unwrap();
        mock.take_requests().iter().map(has_checksum).collect::<Vec<_>>()
    };
    assert_eq!(write(&store, "a"), [false]);
    mock.set_faults(|it| (it.method == "PUT" && !has_checksum(it)).then(|| error(400, "InvalidRequest", it)));
    assert_eq!(write(&store, "b"), [false, true]);
    assert_eq!(write(&store, "c"), [true]);
    probe(&mock, PATIENT).unwrap();
    mock.take_requests();
    mock.set_faults(|it| has_checksum(it).then(|| error(501, "NotImplemented", it)));
    assert_eq!(write(&store, "d"), [true, false]);
    mock.set_faults(|it| (!has_checksum(it)).then(|| Fault::Raw(String::new())));
    assert_eq!(write(&mock.store(PATIENT), "e"), [false, true]);
}

#[test]
fn archived_object_and_unusable_key_are_not_blamed_on_the_credentials() {
    let mock = Mock::start();
    for store in stores(&mock) {
        for (status, code, cause) in [
            (403, "InvalidObjectState", "is archived"),
            (409, "BlobArchived", "is archived"),
            (409, "BlobBeingRehydrated", "is archived"),
            (400, "KMS.DisabledException", "KMS key"),
        ] {
            mock.set_faults(move |request| Some(error(status, code, request)));
            let BucketError { kind, message } = block_on(store.get("a", Some(0..1))).unwrap_err();
            assert!(kind == BucketErrorKind::Failed && message.contains(cause), "{message}");
        }
    }
}

#[test]
fn refused_deletion_names_the_lock() {
    let mock = Mock::start();
    let batch = |id: &str, part: &str| {
        let body = format!(
            "--b\r\nContent-Type: application/http\r\nContent-ID: {id}\r\n\r\nHTTP/1.1 {part}\r\n--b--\r\n"
        );
        response(200, "Content-Type: multipart/mixed; boundary=b\r\n", &body)
    };
    let denial = "<Key>a</Key><Code>AccessDenied</Code><Message>object protected by object lock</Message>";
    let responses = [
        response(200, "", &format!("<DeleteResult><Error>{denial}</Error></DeleteResult>")),
        response(403, "", "<Error><Code>RetentionPolicyNotMet</Code></Error>"),
        batch("0", "409 The blob is immutable due to a policy.\r\nx-ms-version: 1\r\n\r\n"),
    ];
    for (store, text) in stores(&mock).into_iter().zip(responses) {
        mock.set_faults(move |_| Some(Fault::Raw(text.clone())));
        let message = block_on(store.delete(vec!["a".to_owned()])).unwrap_err().message;
        assert!(message.contains("Object Lock, a retention policy"), "{message}");
    }
}

#[test]
fn object_is_missing_only_if_its_bucket_exists() {
    let mock = Mock::start();
    let stores = stores(&mock);
    for body in ["", "<html>No backend</html>", "<Code>NoSuchBucket</Code>", "<Code>ResourceNotFound</Code>"]
    {
        mock.set_faults(move |_| Some(Fault::Reply(404, body.to_owned())));
        for store in &stores {
            assert_eq!(block_on(store.get("a", None)).unwrap_err().kind, BucketErrorKind::Failed, "{body}");
            assert_eq!(block_on(store.list("a/")).unwrap_err().kind, BucketErrorKind::Failed, "{body}");
        }
    }
    mock.set_faults(first(1, |_| Fault::Reply(404, String::new())));
    assert_eq!(block_on(stores[0].get("a", None)).unwrap_err().kind, BucketErrorKind::NotFound);
}

#[test]
fn range_beyond_a_truncated_object_is_short_even_if_the_server_ignores_it() {
    let mock = Mock::start();
    for store in stores(&mock) {
        for (status, body, expected) in [(416, "", ""), (200, "", ""), (200, "0123", "23")] {
            let modified = "Last-Modified: Wed, 01 Jan 2020 00:00:00 GMT\r\n";
            mock.set_faults(move |_| Some(Fault::Raw(response(status, modified, body))));
            assert_eq!(block_on(store.get("a", Some(2..9))).unwrap(), expected);
        }
    }
}
