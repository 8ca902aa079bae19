//! The fixture's disk threads and pools. All work stays on the calling thread until a test takes their jobs.

use std::sync::{Arc, OnceLock};

use chronik_log::{SyncClass, SyncExecutor, SyncJob};

use crate::{Pool, Pools};

#[derive(Default)]
pub(super) struct Threads {
    disk: OnceLock<Arc<dyn SyncExecutor>>,
    pool: OnceLock<Pool>,
}

impl Threads {
    /// From now on the jobs of the disk threads go to `executor`.
    pub(super) fn divert_disk_jobs(&self, executor: Arc<dyn SyncExecutor>) {
        assert!(self.disk.set(executor).is_ok(), "the disk jobs are diverted once");
    }

    /// From now on the jobs of all pools go to `pool`.
    pub(super) fn divert_pool_jobs(&self, pool: Pool) {
        assert!(self.pool.set(pool).is_ok(), "the pools' jobs are diverted once");
    }

    pub(super) fn pools(self: &Arc<Self>) -> Pools {
        let pool = || -> Pool {
            let threads = Arc::clone(self);
            Box::new(move |job| {
                if let Some(pool) = threads.pool.get() {
                    return pool(job);
                }
                job();
                true
            })
        };
        Pools {
            passwords: pool(),
            schemas: pool(),
            payloads: pool(),
            links: pool(),
            remote: pool(),
            tables: pool(),
        }
    }
}

impl SyncExecutor for Threads {
    fn execute(&self, class: SyncClass, topic: &Arc<str>, job: SyncJob) -> bool {
        self.disk.get().is_some_and(|disk| disk.execute(class, topic, job))
    }

    fn may_caller_append(&self) -> bool {
        self.disk.get().is_none_or(|disk| disk.may_caller_append())
    }
}
