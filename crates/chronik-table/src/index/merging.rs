//! Merges the runs of an index, so that they stay few and have few entries of removed files.

use std::cmp::Reverse;
use std::collections::{BTreeSet, BinaryHeap};
use std::sync::Arc;

use super::Index;
use super::run::{Cursor, Entry, Failure, Run, RunWriter};
use crate::context::Context;

/// The number of entries that one job merges.
const JOB_ENTRIES: usize = 1 << 17;

struct Merger {
    cursors: Vec<Cursor>,
    /// The next entry of each cursor.
    next: BinaryHeap<Reverse<(Entry, usize)>>,
    live: Arc<BTreeSet<u32>>,
    output: RunWriter,
}

impl Merger {
    fn advance(&mut self, cursor: usize) -> Result<(), Failure> {
        self.next.extend(self.cursors[cursor].next()?.map(|entry| Reverse((entry, cursor))));
        Ok(())
    }

    fn run_job(mut self) -> Result<Self, Failure> {
        for _ in 0..JOB_ENTRIES {
            let Some(Reverse((entry, cursor))) = self.next.pop() else { break };
            if self.live.contains(&entry.file) {
                self.output.push(entry)?;
            }
            self.advance(cursor)?;
        }
        Ok(self)
    }
}

impl Index {
    /// Afterwards, each run has more live entries than all smaller ones together, and at least half of its own are live.
    pub(super) async fn merge_runs(&mut self, context: &Context) -> Result<(), Failure> {
        let live: Arc<BTreeSet<_>> = Arc::new(self.files.values().map(|it| it.id).collect());
        let live_count =
            |run: &Run| run.files.iter().filter(|it| live.contains(it.0)).map(|it| it.1).sum::<usize>();
        self.runs.retain(|run| 0 < live_count(run));
        loop {
            self.runs.sort_by_cached_key(|run| live_count(run));
            let (mut total, mut due) = (0, None);
            for (index, run) in self.runs.iter().enumerate() {
                let count = live_count(run);
                if count <= total || 2 * count < run.count {
                    due = Some((index, total + count));
                }
                total += count;
            }
            let Some((last, count)) = due else { return Ok(()) };
            let cursors = self.runs[..=last].iter().cloned().map(Cursor::new).collect();
            let (owned, salt, live) = (context.clone(), context.host.random(), Arc::clone(&live));
            let begin = move || {
                let output = RunWriter::new(&owned, salt, count)?;
                let mut merger = Merger { cursors, next: BinaryHeap::new(), live, output };
                (0..=last).try_for_each(|cursor| merger.advance(cursor))?;
                merger.run_job()
            };
            let mut merger = context.executor.offload(begin).await?;
            while !merger.next.is_empty() {
                merger = context.executor.offload(move || merger.run_job()).await?;
            }
            let run = context.executor.offload(move || merger.output.finish()).await?;
            let replaced: Vec<_> = self.runs.splice(..=last, [run]).collect();
            // Closing a large file takes time.
            context.executor.offload(move || drop(replaced)).await;
        }
    }
}
