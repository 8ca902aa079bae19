//! Tests on a temporary directory, and on a server that they start on loopback.

mod directory;
mod mock;
mod profiles;
mod restrictions;
mod s3;
mod settings;

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use chronik_remote::{BucketError, BucketErrorKind, PutMode, Store};

use crate::variables::Variables;
use crate::{Caller, OpenError, TRANSFERS_MIN, block_on, client};

/// The timeout of tests that do not wait for it.
const PATIENT: Duration = Duration::from_mins(2);
/// The timeout of tests that wait for it.
const SHORT: Duration = Duration::from_millis(200);

const SMALL_NODE: Caller = Caller::Node { transfers_max: TRANSFERS_MIN };

/// A later pair replaces an earlier one.
fn variables(pairs: &[(&str, &str)]) -> Variables {
    let last: BTreeMap<_, _> = pairs.iter().copied().collect();
    Variables::new(last.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())))
}

fn connect(url: &str, variables: &Variables, timeout: Duration) -> Result<Store, OpenError> {
    client::connect(&url.parse().unwrap(), variables, SMALL_NODE, timeout).map(|opened| opened.store)
}

fn put(store: &Store, key: &str, mode: PutMode) -> Result<(), BucketError> {
    block_on(store.put(key, Bytes::from_static(b"0123456789"), mode))
}

fn keys(store: &Store, prefix: &str) -> Vec<String> {
    block_on(store.list(prefix)).unwrap().into_iter().map(|object| object.key).collect()
}

/// Checks what `Bucket` promises, on an empty bucket, and leaves it empty.
fn check_contract(store: &Store) {
    assert_eq!((keys(store, "data/"), block_on(store.list_prefixes("data/")).unwrap()), (vec![], vec![]));
    let all = ["data/a-b/1", "data/a/1", "data/a/2", "data/ab/0/1", "owner/1"];
    for key in all.iter().rev() {
        put(store, key, PutMode::Create).unwrap();
    }
    assert_eq!(put(store, "owner/1", PutMode::Create).unwrap_err().kind, BucketErrorKind::Exists);
    block_on(store.put("owner/1", Bytes::from_static(b"new"), PutMode::Overwrite)).unwrap();
    assert_eq!(block_on(store.get("owner/1", None)).unwrap(), "new");
    assert_eq!(block_on(store.list("owner/")).unwrap()[0].size_bytes, 3);

    for (range, expected) in [(2..5, "234"), (8..99, "89"), (10..12, ""), (4..4, "")] {
        assert_eq!(block_on(store.get("data/a/1", Some(range))).unwrap(), expected);
    }
    for range in [None, Some(0..1)] {
        assert_eq!(block_on(store.get("data/a/3", range)).unwrap_err().kind, BucketErrorKind::NotFound);
    }
    assert_eq!(put(store, "data/../../1", PutMode::Overwrite).unwrap_err().kind, BucketErrorKind::Failed);

    assert_eq!(keys(store, ""), all);
    assert_eq!(keys(store, "data/a/"), ["data/a/1", "data/a/2"]);
    assert_eq!(block_on(store.list_prefixes("data/")).unwrap(), ["data/a-b/", "data/a/", "data/ab/"]);
    block_on(store.delete(["data/missing"].into_iter().chain(all).map(str::to_owned).collect())).unwrap();
    assert_eq!((keys(store, ""), block_on(store.list_prefixes("data/")).unwrap()), (vec![], vec![]));
}
