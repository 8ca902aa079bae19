//! The `loss` check: finds topics for which one failed disk loses acknowledged records, or one stopped node blocks
//! writes.

use std::sync::Arc;

use chronik_client::{Client, Deadline};

use super::{Finding, Subject};
use crate::configs::{Resource, describe_configs};
use crate::layout::Layout;
use crate::snapshot::Snapshot;
use crate::text::{abbreviated_list, shell_quote};

pub(super) const CHECK: &str = "loss";
/// The maximum number of topics named in a suggested command, to keep the output short.
const ADVISED_MAX: usize = 5;
/// The replication factor that keeps records on two disks while one node is offline.
const REPLICAS_WANTED: usize = 3;

pub(super) fn check(snapshot: &Snapshot) -> Vec<Finding> {
    // A single node cannot replicate.
    if snapshot.layout.nodes.len() < 2 {
        return Vec::new();
    }
    let topics = |is_found: fn(usize, usize) -> bool| -> Vec<&Arc<str>> {
        let topics = snapshot.layout.topics.iter().filter(|(name, topic)| {
            let min = snapshot.settings.get(*name).map(|settings| settings.min_in_sync);
            // `check_internal_replicas` has the advice for an internal topic that lacks replicas.
            let lacks_replicas = topic.is_internal && topic.replica_count() < wanted_replicas(snapshot);
            !lacks_replicas && min.is_some_and(|min| is_found(topic.replica_count(), min))
        });
        topics.map(|(name, _)| name).collect()
    };
    let mut findings = Vec::new();
    let single = topics(|replicas, _| replicas == 1);
    if !single.is_empty() {
        let sentence = format!(
            "{}: the replication factor is 1, so losing a node loses data",
            abbreviated_list(&single)
        );
        findings.push(finding(sentence, &single, &format!("replicas={}", wanted_replicas(snapshot))));
    }
    let loose = topics(|replicas, min| replicas > 1 && min == 1);
    if !loose.is_empty() {
        let sentence = format!(
            "{}: min.insync.replicas is 1, so acks=all may write to only one replica",
            abbreviated_list(&loose)
        );
        let mut found = finding(sentence, &loose, "min.insync.replicas=2");
        // With fewer replicas in sync, that setting stops writes at once, or with the next restart.
        let partitions = || {
            loose.iter().filter_map(|name| snapshot.layout.topics.get(*name)).flat_map(|it| &it.partitions)
        };
        if partitions().any(|it| it.in_sync.len() < REPLICAS_WANTED) {
            let lacks_replicas = partitions().any(|it| it.replicas.len() < REPLICAS_WANTED);
            let first =
                if lacks_replicas { format!("set replicas={REPLICAS_WANTED}, and ") } else { String::new() };
            found.advice = found
                .advice
                .map(|it| format!("{first}once each partition has {REPLICAS_WANTED} replicas in sync: {it}"));
        }
        findings.push(found);
    }
    let tight = topics(|replicas, min| replicas > 1 && min >= replicas);
    if !tight.is_empty() {
        let sentence = format!(
            "{}: min.insync.replicas is not below the replication factor, so one stopped node blocks writes",
            abbreviated_list(&tight)
        );
        let advice = "add a replica; a lower min.insync.replicas may lose acknowledged records";
        findings.push(Finding::warning(CHECK, sentence).advise(advice).about(first(&tight)));
    }
    findings
}

/// The number of replicas that the cluster allows, up to three. A lower count would outlast a node's downtime.
fn wanted_replicas(snapshot: &Snapshot) -> usize {
    (snapshot.layout.nodes.len() + snapshot.assessment.fenced.len()).min(REPLICAS_WANTED)
}

/// Reports the internal topics that have fewer replicas than they should.
pub(super) fn check_internal_replicas(snapshot: &Snapshot) -> Vec<Finding> {
    let topics = [
        ("__consumer_offsets", "committed offsets"),
        ("__share_group_state", "acknowledgements of share groups"),
        ("__transaction_state", "the outcomes of transactions"),
    ];
    let findings = topics.into_iter().filter_map(|(name, content)| {
        let (name, topic) = snapshot.layout.topics.get_key_value(name)?;
        let (replicas, wanted) = (topic.replica_count(), wanted_replicas(snapshot));
        let sentence =
            format!("{name} has {replicas} of {wanted} replicas: losing a node may lose {content}");
        (replicas < wanted).then(|| finding(sentence, &[name], &format!("replicas={wanted}")))
    });
    findings.collect()
}

/// Reports topics that allow unclean leader election.
pub(super) fn check_elections(client: &Client, layout: &Layout, deadline: Deadline) -> Option<Finding> {
    const UNCLEAN: &str = "unclean.leader.election.enable";
    let replicated =
        || layout.topics.iter().filter(|(_, topic)| topic.replica_count() > 1).map(|(name, _)| name);
    let resources: Vec<Resource> = replicated().map(|name| Resource::Topic(name.to_string())).collect();
    let described = describe_configs(client, &resources, Some(&[UNCLEAN]), deadline).ok()?;
    let unclean = replicated().zip(described).filter_map(|(name, configs)| {
        configs.ok()?.pop()?.value?.eq_ignore_ascii_case("true").then_some(name)
    });
    let unclean: Vec<&Arc<str>> = unclean.collect();
    let sentence =
        format!("{}: {UNCLEAN} lets an out-of-sync replica become leader", abbreviated_list(&unclean));
    (!unclean.is_empty()).then(|| finding(sentence, &unclean, &format!("{UNCLEAN}=false")))
}

/// Builds a finding whose remedy is the command that applies `setting` to the topics.
fn finding(sentence: String, topics: &[&Arc<str>], setting: &str) -> Finding {
    let names: Vec<String> = topics.iter().map(|name| shell_quote(name)).collect();
    let names = if names.len() <= ADVISED_MAX { names.join(" ") } else { "TOPIC".to_owned() };
    Finding::warning(CHECK, sentence)
        .advise(format!("chronik topic alter {names} {setting}"))
        .about(first(topics))
}

fn first(topics: &[&Arc<str>]) -> Subject {
    Subject::Topic(topics.first().map_or_default(ToString::to_string))
}
