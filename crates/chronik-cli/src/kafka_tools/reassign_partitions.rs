//! `kafka-reassign-partitions`: starts, lists, verifies and cancels reassignments.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use chronik_admin::{Layout, Reassignment, Resource, alter_configs, list_reassignments, reassign};
use chronik_types::TopicPartition;
use serde::Deserialize;
use serde_json::json;

use super::connect::{self, Cluster};
use super::error::{ToolError, fail};
use super::flags::Flags;
use super::print::join;
use super::replica_moves::{self, Locations, ReplicaDirs};
use super::{Call, partition_file};

const FLAGS: &str = "execute verify cancel list reassignment-json-file= additional throttle= replica-alter-log-dirs-throttle= \
     preserve-throttles timeout=";
const RATES: [&str; 2] = ["leader.replication.throttled.rate", "follower.replication.throttled.rate"];
const REPLICAS: [&str; 2] =
    ["leader.replication.throttled.replicas", "follower.replication.throttled.replicas"];
const MOVE_RATE: &str = "replica.alter.log.dirs.io.max.bytes.per.second";
/// The default of `--timeout`.
const TIMEOUT_MS: u64 = 10_000;
const ANY_DIR: &str = "any";

#[derive(Deserialize)]
struct Target {
    replicas: Vec<i32>,
    #[serde(default)]
    log_dirs: Vec<String>,
}

type Plan = BTreeMap<TopicPartition, Target>;

/// The cluster, with its assignments and the reassignments in progress.
struct Assignments {
    cluster: Cluster,
    layout: Layout,
    active: BTreeMap<TopicPartition, Reassignment>,
}

pub(super) fn run(call: &mut Call) -> Result<(), ToolError> {
    let flags = Flags::parse(call, &[connect::FLAGS, connect::CONTROLLER_FLAG, FLAGS])?;
    let action = flags.action(&["execute", "verify", "cancel", "list"])?;
    let plan: Plan = if action == "list" {
        Plan::new()
    } else {
        flags.reject_with(action, &["bootstrap-controller"])?;
        partition_file::read(flags.required("reassignment-json-file")?)?
    };
    let cluster = Cluster::connect(call, &flags)?;
    // The layout is fetched last, so that it shows the result of a reassignment that is no longer listed.
    let active =
        list_reassignments(&cluster.client, &Layout::default(), &BTreeMap::new(), cluster.deadline())?;
    let active =
        active.into_iter().map(|it| (TopicPartition::new(it.topic.as_str(), it.partition), it)).collect();
    let layout = if cluster.client.is_for_controllers() {
        Layout::default()
    } else {
        Layout::fetch_all(&cluster.client, cluster.deadline())?
    };
    let current = Assignments { cluster, layout, active };
    let (moves, timeout) =
        (moves_of(&plan), Duration::from_millis(flags.number("timeout")?.unwrap_or(TIMEOUT_MS)));
    let nodes: BTreeSet<i32> = if action == "execute" {
        current.layout.nodes.iter().map(|node| node.id).collect()
    } else {
        moves.keys().map(|(_, node)| *node).collect()
    };
    let locations = Locations::fetch(&current.cluster, nodes.into_iter());
    match action {
        "execute" => {
            current.execute(call, &flags, &plan, &locations)?;
            return replica_moves::start(call, &current.cluster, &moves, timeout);
        }
        "list" => current.list(call),
        "verify" => {
            current.verify(call, &plan);
            locations.verify(call, &moves);
        }
        _ => {
            current.cancel(call, &plan)?;
            let reversed = locations.reversed(&moves);
            replica_moves::start(call, &current.cluster, &reversed, timeout)?;
            if reversed.is_empty() {
                call.out.raw(b"None of the specified partition moves are active.")?;
            }
        }
    }
    let is_over = action == "cancel"
        || action == "verify" && current.active.is_empty() && !locations.has_active(&moves);
    if is_over && !flags.has("preserve-throttles") { current.clear_throttles(call, &plan) } else { Ok(()) }
}

/// The replicas for which the plan names a directory.
fn moves_of(plan: &Plan) -> ReplicaDirs {
    let replicas = plan
        .iter()
        .flat_map(|(id, it)| it.replicas.iter().zip(&it.log_dirs).map(move |(node, dir)| (id, *node, dir)));
    replicas
        .filter(|(_, _, dir)| *dir != ANY_DIR)
        .map(|(id, node, dir)| ((id.clone(), node), dir.clone()))
        .collect()
}

const fn plural(count: usize) -> &'static str {
    if count == 1 { "" } else { "s" }
}

impl Assignments {
    fn replicas(&self, id: &TopicPartition) -> &[i32] {
        self.layout.partition(id).map_or_default(|partition| partition.replicas.as_slice())
    }

    fn list(&self, call: &mut Call) {
        let is_idle = self.active.is_empty();
        call.out.line(if is_idle {
            "No partition reassignments found."
        } else {
            "Current partition reassignments:"
        });
        for (id, it) in &self.active {
            // Controllers serve no layout. The replicas to remove follow the target replicas.
            let listed = [it.to.as_slice(), it.removing.as_slice()].concat();
            let replicas = if self.cluster.client.is_for_controllers() { &listed } else { self.replicas(id) };
            let lists = [
                ("replicas", replicas),
                ("adding", it.adding.as_slice()),
                ("removing", it.removing.as_slice()),
            ];
            let lists = lists.into_iter().filter(|(_, nodes)| !nodes.is_empty());
            let lists = lists.map(|(name, nodes)| format!("{name}: {}.", join(nodes, ",")));
            call.out.line(&format!("{id}: {}", join(lists, " ")));
        }
    }

    fn execute(
        &self,
        call: &mut Call,
        flags: &Flags,
        plan: &Plan,
        locations: &Locations,
    ) -> Result<(), ToolError> {
        let throttle = flags.number::<i64>("throttle")?.filter(|rate| *rate >= 0);
        if !self.active.is_empty() && !flags.has("additional") {
            return fail("other reassignments are in progress; add --additional to start this one as well");
        }
        let mut rollback = Vec::new();
        for (id, target) in plan {
            let replicas = self.replicas(id);
            if replicas.is_empty() {
                return fail(format!("Unable to find partition: {id}"));
            }
            if let Some(node) = target.replicas.iter().find(|node| !self.layout.has_node(**node)) {
                return fail(format!("Unknown broker id {node}"));
            }
            if ![0, target.replicas.len()].contains(&target.log_dirs.len()) {
                return fail(format!(
                    "the log_dirs of {id} must have one entry per replica; write \"any\" for no preference"
                ));
            }
            let dir_of =
                |node: &i32| locations.current.get(&(id.clone(), *node)).map_or(ANY_DIR, String::as_str);
            let dirs: Vec<&str> = replicas.iter().map(dir_of).collect();
            rollback.push(format!(
                r#"{{"topic":"{}","partition":{},"replicas":{},"log_dirs":{}}}"#,
                id.topic,
                id.partition.0,
                json!(replicas),
                json!(dirs)
            ));
        }
        let rollback = format!(r#"{{"version":1,"partitions":[{}]}}"#, rollback.join(","));
        for line in ["Current partition replica assignment", "", rollback.as_str(), ""] {
            call.out.line(line);
        }
        call.out.line("Save this to use as the --reassignment-json-file option during rollback");
        let move_throttle = flags.number::<i64>("replica-alter-log-dirs-throttle")?.filter(|rate| *rate >= 0);
        if throttle.or(move_throttle).is_some() {
            call.out.line(
                "Warning: You must run --verify periodically, until the reassignment completes, to ensure the \
                 throttle is removed.",
            );
        }
        if let Some(rate) = throttle {
            self.throttle(plan, rate)?;
            call.out.line(&format!("The inter-broker throttle limit was set to {rate} B/s"));
        }
        if let Some(rate) = move_throttle {
            let nodes: BTreeSet<i32> = moves_of(plan).keys().map(|(_, node)| *node).collect();
            nodes.into_iter().try_for_each(|node| {
                self.set(&Resource::Node(node), [MOVE_RATE], [Some(rate.to_string())])
            })?;
            call.out.line(&format!("The replica-alter-dir throttle limit was set to {rate} B/s"));
        }
        let targets = plan.iter().map(|(id, target)| (id.clone(), Some(target.replicas.clone()))).collect();
        reassign(&self.cluster.client, &targets, self.cluster.deadline())?;
        call.out.line(&format!(
            "Successfully started partition reassignment{} for {}",
            plural(plan.len()),
            join(plan.keys(), ",")
        ));
        Ok(())
    }

    /// Throttles the existing replicas as senders and the new ones as receivers, also in earlier reassignments.
    fn throttle(&self, plan: &Plan, rate: i64) -> Result<(), ToolError> {
        let mut targets: BTreeMap<&TopicPartition, &Vec<i32>> =
            self.active.iter().map(|(id, it)| (id, &it.to)).collect();
        targets.extend(plan.iter().map(|(id, target)| (id, &target.replicas)));
        let mut topics: BTreeMap<&str, [BTreeSet<String>; 2]> = BTreeMap::new();
        let mut nodes = BTreeSet::new();
        for (id, target) in targets {
            for node in self.replicas(id).iter().chain(target) {
                let is_new = !self.replicas(id).contains(node)
                    || self.active.get(id).is_some_and(|it| it.adding.contains(node));
                topics.entry(&*id.topic).or_default()[usize::from(is_new)]
                    .insert(format!("{}:{node}", id.partition.0));
                nodes.insert(*node);
            }
        }
        for (topic, lists) in topics {
            self.set(&Resource::Topic(topic.to_owned()), REPLICAS, lists.map(|list| Some(join(list, ","))))?;
        }
        for node in nodes.into_iter().filter(|node| self.layout.has_node(*node)) {
            self.set(&Resource::Node(node), RATES, RATES.map(|_| Some(rate.to_string())))?;
        }
        Ok(())
    }

    fn verify(&self, call: &mut Call, plan: &Plan) {
        call.out.line("Status of partition reassignment:");
        for (id, target) in plan {
            let (actual, wanted) = (join(self.replicas(id), ","), join(&target.replicas, ","));
            call.out.line(&if self.active.contains_key(id) {
                format!("Reassignment of partition {id} is still in progress.")
            } else if actual == wanted {
                format!("Reassignment of partition {id} is completed.")
            } else {
                format!("There is no active reassignment of partition {id}, but replica set is {actual} rather than {wanted}.")
            });
        }
        call.out.line("");
    }

    fn cancel(&self, call: &mut Call, plan: &Plan) -> Result<(), ToolError> {
        let ids = plan.keys().filter(|id| self.active.contains_key(*id));
        let targets: BTreeMap<TopicPartition, Option<Vec<i32>>> = ids.map(|id| (id.clone(), None)).collect();
        if targets.is_empty() {
            call.out.line("None of the specified partition reassignments are active.");
        } else {
            reassign(&self.cluster.client, &targets, self.cluster.deadline())?;
            let (ending, ids) = (plural(targets.len()), join(targets.keys(), ","));
            call.out.line(&format!("Successfully cancelled partition reassignment{ending} for: {ids}"));
        }
        Ok(())
    }

    fn clear_throttles(&self, call: &mut Call, plan: &Plan) -> Result<(), ToolError> {
        let nodes: Vec<i32> = self.layout.nodes.iter().map(|node| node.id).collect();
        call.out.line(&format!(
            "Clearing broker-level throttles on broker{} {}",
            plural(nodes.len()),
            join(&nodes, ",")
        ));
        nodes.iter().try_for_each(|node| {
            self.set(&Resource::Node(*node), [RATES[0], RATES[1], MOVE_RATE], [None, None, None])
        })?;
        let topics: BTreeSet<String> = plan.keys().map(|id| id.topic.to_string()).collect();
        call.out.line(&format!(
            "Clearing topic-level throttles on topic{} {}",
            plural(topics.len()),
            join(&topics, ",")
        ));
        topics.into_iter().try_for_each(|topic| self.set(&Resource::Topic(topic), REPLICAS, [None, None]))
    }

    fn set<const N: usize>(
        &self,
        resource: &Resource,
        names: [&str; N],
        values: [Option<String>; N],
    ) -> Result<(), ToolError> {
        let changes: Vec<_> = names.into_iter().map(str::to_owned).zip(values).collect();
        Ok(alter_configs(&self.cluster.client, resource, &changes, false, self.cluster.deadline())?)
    }
}
