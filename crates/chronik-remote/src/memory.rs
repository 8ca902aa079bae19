//! A bucket in memory, for tests and the simulator.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};

use crate::bucket::{Bucket, BucketDone, BucketError, BucketErrorKind, Listed, PutMode};

/// A bucket that completes every operation before its method returns.
#[derive(Default)]
pub struct MemoryBucket(Mutex<BTreeMap<String, Bytes>>);

impl MemoryBucket {
    /// The objects, by key.
    pub fn objects(&self) -> MutexGuard<'_, BTreeMap<String, Bytes>> {
        self.0.lock()
    }

    fn below(&self, prefix: &str) -> Vec<Listed> {
        let objects = self.objects();
        let below = objects.range(prefix.to_owned()..).take_while(|(key, _)| key.starts_with(prefix));
        below.map(|(key, bytes)| Listed { key: key.clone(), size_bytes: bytes.len() as u64 }).collect()
    }
}

impl Bucket for MemoryBucket {
    fn location(&self) -> &'static str {
        "memory://bucket"
    }

    fn put(&self, key: &str, bytes: Bytes, mode: PutMode, done: BucketDone<()>) {
        let mut objects = self.objects();
        let result = if mode == PutMode::Create && objects.contains_key(key) {
            Err(BucketError::new(BucketErrorKind::Exists, format!("cannot create {key}: it exists")))
        } else {
            objects.insert(key.to_owned(), bytes);
            Ok(())
        };
        drop(objects);
        done(result);
    }

    fn get(&self, key: &str, range: Option<Range<u64>>, done: BucketDone<Bytes>) {
        let found = self.objects().get(key).map(|bytes| {
            let within = |position| usize::try_from(position).unwrap_or(usize::MAX).min(bytes.len());
            let Range { start, end } = range.unwrap_or(0..u64::MAX);
            bytes.slice(within(start)..within(end.max(start)))
        });
        done(found.ok_or_else(|| {
            BucketError::new(BucketErrorKind::NotFound, format!("cannot read {key}: it does not exist"))
        }));
    }

    fn list(&self, prefix: &str, done: BucketDone<Vec<Listed>>) {
        done(Ok(self.below(prefix)));
    }

    fn list_prefixes(&self, prefix: &str, done: BucketDone<Vec<String>>) {
        let next_level =
            |it: &Listed| Some(format!("{prefix}{}/", it.key.strip_prefix(prefix)?.split_once('/')?.0));
        let prefixes: BTreeSet<_> = self.below(prefix).iter().filter_map(next_level).collect();
        done(Ok(prefixes.into_iter().collect()));
    }

    fn delete(&self, keys: Vec<String>, done: BucketDone<()>) {
        for key in keys {
            self.objects().remove(&key);
        }
        done(Ok(()));
    }
}
