//! The consoles of this node's recent users. An evicted one is created again when it is needed, with empty charts.

use std::sync::Arc;

use chronik_client::Visitor;
use chronik_console::Console;
use chronik_types::MonotonicMs;

/// The maximum number of consoles. Each may hold 4 MB of chart data, and a cluster snapshot while its page is open.
const VIEWS_MAX: usize = 64;
/// How long an unused console is kept: an hour.
const IDLE_MS_MAX: u64 = 3_600_000;

/// The consoles with the time of their last use, least recently used first.
#[derive(Debug, Default)]
pub(super) struct Views(Vec<(Visitor, Arc<Console>, MonotonicMs)>);

impl Views {
    pub(super) fn get_or_create(
        &mut self,
        visitor: &Visitor,
        now: MonotonicMs,
        create: impl FnOnce() -> Console,
    ) -> Arc<Console> {
        self.0.retain(|(_, _, used_at)| now.since_ms(*used_at) < IDLE_MS_MAX);
        let view = self.remove(visitor).unwrap_or_else(|| Arc::new(create()));
        if VIEWS_MAX <= self.0.len() {
            self.0.remove(0);
        }
        self.0.push((visitor.clone(), Arc::clone(&view), now));
        view
    }

    pub(super) fn remove(&mut self, visitor: &Visitor) -> Option<Arc<Console>> {
        let index = self.0.iter().position(|(other, ..)| {
            other == visitor && other.principal.account() == visitor.principal.account()
        })?;
        Some(self.0.remove(index).1)
    }
}
