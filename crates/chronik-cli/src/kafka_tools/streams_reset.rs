//! `kafka-streams-application-reset`: rewinds an application's input topics, and deletes its internal topics.

use chronik_admin::{Group, Layout, commit_offsets, committed_offsets, delete_topics, fetch_selected_groups};
use chronik_protocol::messages::LeaveGroupRequest;
use chronik_protocol::messages::leave_group_request::MemberIdentity;

use super::connect::{self, Cluster};
use super::error::{ToolError, check, fail};
use super::flags::Flags;
use super::{Call, group_reset};

const FLAGS: &str = "bootstrap-server= command-config|config-file= application-id= input-topics= internal-topics= \
                     force dry-run to-earliest to-latest to-offset= to-datetime= shift-by=";
/// The endings of the names that Kafka Streams gives its internal topics.
const INTERNAL_SUFFIXES: [&str; 4] =
    ["-changelog", "-repartition", "-subscription-registration-topic", "-subscription-response-topic"];

pub(super) fn run(call: &mut Call) -> Result<(), ToolError> {
    let flags = Flags::parse(call, &[FLAGS])?;
    let (id, inputs, named) =
        (flags.required("application-id")?, flags.list("input-topics"), flags.list("internal-topics"));
    let has_target = group_reset::TARGETS.iter().any(|name| flags.has(name));
    let target = if has_target { flags.action(&group_reset::TARGETS)? } else { "to-earliest" };
    let mut properties = connect::properties(call, &flags)?;
    properties.entry("bootstrap.servers".to_owned()).or_insert_with(|| "localhost:9092".to_owned());
    let cluster = Cluster::with_properties(&properties)?;
    let layout = Layout::fetch_all(&cluster.client, cluster.deadline())?;
    if let Some(topic) = inputs.iter().find(|topic| !layout.topics.contains_key(**topic)) {
        return fail(format!("nothing was changed: the input topic {topic} does not exist"));
    }
    let existing = layout.topics.keys().map(|name| &**name);
    let inferred: Vec<&str> =
        existing.filter(|name| is_internal(id, name) && !inputs.contains(name)).collect();
    if let Some(topic) = named.iter().find(|topic| !inferred.contains(*topic)) {
        return fail(format!(
            "nothing was changed: {topic} is not an internal topic of {id}; --dry-run lists them"
        ));
    }
    remove_members(call, &cluster, &flags, id)?;
    let is_dry_run = flags.has("dry-run");
    if is_dry_run {
        call.out.line(
            "----Dry run displays the actions which will be performed when running Streams Reset Tool----",
        );
    }
    if inputs.is_empty() {
        call.out.line("No input or intermediate topics specified. Skipping seek.");
    } else {
        call.out.line(&format!("Reset-offsets for input topics [{}]", inputs.join(", ")));
        call.out.line(&format!("Following input topics offsets will be reset to (for consumer group {id})"));
        let commits = committed_offsets(&cluster.client, id, cluster.deadline())?;
        let commits = commits.into_iter().map(|(id, commit)| (id, commit.offset)).collect();
        let ids = layout.ids().filter(|it| inputs.contains(&&*it.topic)).collect();
        let offsets = group_reset::new_offsets(&cluster, &flags, target, ids, &commits)?;
        for (it, offset) in &offsets {
            call.out.line(&format!("Topic: {} Partition: {} Offset: {offset}", it.topic, it.partition.0));
        }
        if !is_dry_run {
            commit_offsets(&cluster.client, id, &offsets, cluster.deadline())?;
        }
        call.out.line("Done.");
    }
    let (source, topics) = if named.is_empty() { ("inferred", inferred) } else { ("specified", named) };
    call.out.line(&format!("Deleting {source} internal topics [{}]", topics.join(", ")));
    if !is_dry_run && !topics.is_empty() {
        let topics: Vec<String> = topics.into_iter().map(str::to_owned).collect();
        delete_topics(&cluster.client, &topics, cluster.deadline())?;
    }
    call.out.line("Done.");
    Ok(())
}

fn is_internal(application: &str, topic: &str) -> bool {
    topic.strip_prefix(application).filter(|rest| rest.starts_with('-')).is_some_and(|rest| {
        INTERNAL_SUFFIXES.iter().any(|suffix| rest.ends_with(suffix))
            || rest.contains("-KTABLE-FK-JOIN-SUBSCRIPTION-") && rest.ends_with("-topic")
    })
}

/// Ensures that the application's group is empty.
fn remove_members(call: &mut Call, cluster: &Cluster, flags: &Flags, id: &str) -> Result<(), ToolError> {
    let list = fetch_selected_groups(&cluster.client, |group: &Group| group.id == id, cluster.deadline());
    if let Some(cause) = list.missing.first() {
        return fail(format!("cannot describe group {id}: {cause}"));
    }
    let Some(group) = list.get(id).filter(|group| group.is_active()) else { return Ok(()) };
    if !flags.has("force") || group.kind == "streams" || group.members.is_empty() {
        return fail(format!(
            "group {id} has members; stop the application, and wait until their sessions expire. --force removes the \
             members of a classic group"
        ));
    }
    call.out.line(&format!("Force deleting all active members in the group: {id}"));
    if flags.has("dry-run") {
        return Ok(());
    }
    let members = group.members.iter().map(|it| MemberIdentity {
        member_id: it.id.clone(),
        group_instance_id: it.instance_id.clone(),
        reason: Some("an operator removed the member".to_owned()),
    });
    let request = LeaveGroupRequest {
        group_id: id.to_owned(),
        members: members.collect(),
        ..LeaveGroupRequest::default()
    };
    check(cluster.client.node(group.coordinator, &request, cluster.deadline())?.error_code, None)
}
