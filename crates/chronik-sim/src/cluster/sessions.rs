//! Stores, renews and ends console sessions with the commands that the server uses, and checks META-1 for them.

use std::collections::BTreeMap;

use chronik_metadata::{CONSOLE_STATE, CommandBatch, MetadataLog as _, SetConfig};

use super::checkers::Rule;
use super::effects::Task;
use super::world::World;

/// The number of metadata entries between snapshots, so that restarted and lagging nodes load sessions from one.
pub(super) const SNAPSHOT_ENTRIES: u64 = 40;
/// Few names, so that the changes of different nodes conflict.
const SESSION_COUNT: u64 = 8;
/// The chance of a change at each periodic check.
const CHANGE_PERCENT: u64 = 30;

impl World {
    pub(super) fn advance_sessions(&mut self) {
        if !self.plan.has_sessions {
            return;
        }
        self.compare_sessions();
        if self.network.is_faulty && self.rng.chance(CHANGE_PERCENT) {
            self.change_session();
        }
    }

    fn change_session(&mut self) {
        let node = &self.nodes[self.rng.index(self.nodes.len())];
        let Some(process) = node.serving().filter(|_| node.paused_until_ms == 0) else { return };
        let [name, evicted] = [(); 2].map(|()| format!("console.session.{}", self.rng.below(SESSION_COUNT)));
        let user = format!("Member:3:a\nb{}", "6:grün ".repeat(self.rng.index(300)));
        let session = format!("oidc {0} {0} 127.0.0.1 00 {user}", self.now_ms);
        let store = SetConfig::new(&CONSOLE_STATE, &name, Some(session));
        let end = |name: &str| SetConfig::new(&CONSOLE_STATE, name, None).into();
        let commands = match process.handle.image().configs(&CONSOLE_STATE).and_then(|all| all.get(&name)) {
            None => vec![end(&evicted), store.into()],
            Some(_) if self.rng.chance(30) => vec![end(&name)],
            current => vec![store.expecting(current).into()],
        };
        process.handle.propose(CommandBatch::new(commands), Box::new(drop));
        self.effects.due(process.incarnation, Task::Raft, 0);
    }

    fn compare_sessions(&mut self) {
        let mut by_index = BTreeMap::new();
        for node in &self.nodes {
            let Some(image) = node.process.as_ref().map(|process| process.handle.image()) else { continue };
            let (index, sessions) = (image.applied_index(), image.configs(&CONSOLE_STATE));
            let (other, known) = by_index.entry(index).or_insert((node.id, sessions.cloned()));
            if known.as_ref() != sessions {
                let text =
                    format!("nodes {other} and {} have different console sessions at index {index}", node.id);
                self.checkers.report(Rule::Images, text);
            }
        }
    }
}
