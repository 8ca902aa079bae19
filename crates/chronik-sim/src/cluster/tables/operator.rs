//! Changes tables under load, and waits for them after the faults.

use std::sync::Arc;

use chronik_broker::{Clock as _, TableState, TableStatus};
use chronik_metadata::ConfigResource;
use chronik_protocol::messages::AlterTableRequest;
use chronik_types::TopicId;

use super::{MODE_CONFIG, MODES, OFF};
use crate::cluster::checkers::Rule;
use crate::cluster::direct::config_change;
use crate::cluster::effects::position;
use crate::cluster::planted_bugs::PlantedBug;
use crate::cluster::world::World;

/// The time limit for each of catching up and cleaning up. It covers the longest delay after failed steps.
const CATCH_UP_MS_MAX: u64 = 120_000;

/// The table of a topic that has `iceberg.mode`. It may not exist yet.
pub(in crate::cluster) struct Table {
    pub(in crate::cluster) id: TopicId,
    pub(in crate::cluster) topic_id: TopicId,
    pub(in crate::cluster) mode: String,
    name: Arc<str>,
    /// The leader of partition 0.
    writer: Option<usize>,
}

impl World {
    pub(super) fn tables(&self) -> Vec<Table> {
        let Some(image) = self.checkers.newest_image() else { return Vec::new() };
        let tables = image.topics().filter_map(|topic| {
            Some(Table {
                id: image.table_of(topic.id).map_or(topic.id, |table| table.id),
                topic_id: topic.id,
                mode: image.config(&ConfigResource::Topic(Arc::clone(&topic.name)), MODE_CONFIG)?.to_owned(),
                name: Arc::clone(&topic.name),
                writer: topic.partitions().next()?.1.leader.map(position),
            })
        });
        tables.collect()
    }

    fn status_of(&self, table: &Table) -> Option<TableStatus> {
        self.nodes[table.writer?].serving()?.broker.tables.statuses().into_iter().find(|it| it.id == table.id)
    }

    /// Acts on one table at each periodic check, without waiting for responses.
    pub(in crate::cluster) fn operate_tables(&mut self) {
        let Some(plan) = self.plan.tables else { return };
        self.observe_holds();
        let tables = self.tables();
        let Some(table) = tables.get(self.rng.index(tables.len())) else { return };
        let status = self.status_of(table).unwrap_or_default();
        // The broker turns a writer's panic into a failure of its table.
        if let Some((cause, _)) =
            status.last_error.filter(|(cause, _)| cause.contains("report this as a bug"))
        {
            self.checkers.report(Rule::Panic, format!("the table of {}: {cause}", table.name));
        }
        if status.state == TableState::Paused && self.checkers.tables.may_pause(table) && self.rng.chance(20)
        {
            self.rebuild(table);
        }
        if !self.network.is_faulty {
            return;
        }
        let fails =
            plan.has_failing_table && self.rng.chance(3) || self.bug == Some(PlantedBug::FailAllTables);
        if fails && self.table_faults.failing.is_none() {
            self.trace.record(format_args!("{} OUTAGE of the table of {}", self.now_ms, table.name));
            self.table_faults.failing = Some(table.id);
            self.checkers.tables.counts.failed += 1;
        }
        let mode = match self.rng.below(100) {
            0..8 if table.mode == OFF => MODES[self.rng.index(MODES.len())],
            0..4 if plan.is_altered => OFF,
            4 if plan.is_altered => return self.rebuild(table),
            8..50 if plan.is_altered && table.mode == OFF => return self.drop_table(table),
            _ => return,
        };
        self.trace
            .record(format_args!("{} OPERATOR sets {MODE_CONFIG}={mode} on {}", self.now_ms, table.name));
        self.submit(None, 1, &config_change(Some(&table.name), MODE_CONFIG, mode.to_owned()));
    }

    fn rebuild(&mut self, table: &Table) {
        self.trace.record(format_args!("{} OPERATOR rebuilds the table of {}", self.now_ms, table.name));
        self.checkers.tables.rebuilt.insert(table.id);
        let request =
            AlterTableRequest { topic: table.name.to_string(), table_id: table.id, ..Default::default() };
        self.submit(table.writer, 0, &request);
    }

    fn drop_table(&mut self, table: &Table) {
        self.trace.record(format_args!("{} OPERATOR drops the table of {}", self.now_ms, table.name));
        self.checkers.tables.drop_marks.entry(table.id).or_default();
        let (topic, table_id) = (table.name.to_string(), table.id);
        self.submit(
            table.writer,
            0,
            &AlterTableRequest { topic, table_id, is_drop: true, ..Default::default() },
        );
    }

    /// Checks TABLE-4, that all tables catch up, and TABLE-5. A failing table has kept failing so far, so producers, uploads
    /// and evictions have converged without it.
    pub(in crate::cluster) fn wait_for_tables(&mut self) {
        if self.plan.tables.is_none() || !self.checkers.is_ok() {
            return;
        }
        for table in self.tables().iter().filter(|table| table.mode == OFF) {
            // The controller rejects this if the admin client has turned uploads off.
            self.set_dynamic_config(Some(&table.name), MODE_CONFIG, MODES[0].to_owned());
        }
        let find_lag = |world: &Self, table: &Table| {
            let image = world.checkers.newest_image()?;
            world.checkers.tables.find_lag(&world.bucket.store().objects(), &image, table)
        };
        if self.table_faults.failing.is_some() {
            self.wait_for_each(Rule::TableIsolation, find_lag);
            self.trace.record(format_args!("{} HEAL the failing table", self.now_ms));
            self.table_faults.failing = None;
        }
        self.wait_for_each(Rule::TableProgress, find_lag);
        self.wait_for_each(Rule::TableGarbage, |world, table| {
            let wall_ms = world.nodes[table.writer?].clock.now().wall.get();
            world.checkers.tables.find_garbage(&world.bucket.store().objects(), table, wall_ms)
        });
    }

    /// Runs until no table that is on and can reach the bucket is missing anything.
    fn wait_for_each(&mut self, rule: Rule, missing: impl Fn(&Self, &Table) -> Option<String>) {
        let mut tables = self.tables();
        tables.retain(|table| table.mode != OFF && self.table_faults.failing != Some(table.id));
        tables.retain(|table| self.checkers.tables.is_checked(table.id));
        for table in &tables {
            if let Some(text) = self.run_while(CATCH_UP_MS_MAX, |world| missing(world, table)) {
                let status = self.status_of(table).map(|status| TableStatus { summary: None, ..status });
                let text =
                    format!("the table of {} after {CATCH_UP_MS_MAX} ms: {text}; {status:?}", table.name);
                return self.checkers.report(rule, text);
            }
        }
    }
}
