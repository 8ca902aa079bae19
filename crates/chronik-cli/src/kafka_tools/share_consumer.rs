//! `kafka-console-share-consumer`: prints the records of a share group, and then acknowledges them.

use std::time::Duration;

use chronik_admin::{Acknowledgement, ShareMember};
use chronik_client::Deadline;
use chronik_types::TopicId;

use super::Call;
use super::connect::{self, Cluster, topic_request};
use super::console_consumer::{format, formatter_options, time_label};
use super::error::ToolError;
use super::flags::Flags;
use super::storage::random_bytes;
use crate::interrupt::Interrupt;
use crate::output::note;

const FLAGS: &str = "bootstrap-server= topic= group= max-messages= timeout-ms= reject release \
                     command-config|consumer-config= command-property|consumer-property= \
                     formatter-property|property= formatter-config= key-deserializer= value-deserializer=";

pub(super) fn run(call: &mut Call) -> Result<(), ToolError> {
    let flags = Flags::parse(call, &[FLAGS])?;
    let (topic, options) = (flags.required("topic")?, formatter_options(&flags)?);
    let acknowledgement = if flags.has("reject") {
        flags.reject_with("reject", &["release"])?;
        Acknowledgement::Reject
    } else if flags.has("release") {
        Acknowledgement::Release
    } else {
        Acknowledgement::Accept
    };
    let limit =
        flags.number::<i64>("max-messages")?.and_then(|it| usize::try_from(it).ok()).unwrap_or(usize::MAX);
    let idle_max =
        flags.number::<i64>("timeout-ms")?.and_then(|ms| u64::try_from(ms).ok()).map(Duration::from_millis);
    let properties = connect::properties(call, &flags)?;
    let group = flags.one("group")?.or(properties.get("group.id").map(|id| id.trim()));
    let cluster = Cluster::with_properties(&properties)?;
    // As in Kafka, subscribing to a topic may create it.
    cluster.client.metadata(&topic_request(topic, true), cluster.deadline())?;
    let label = time_label(&cluster, Some(topic), &options);
    let id = TopicId(u128::from_be_bytes(random_bytes()?)).to_string();
    let mut member =
        ShareMember::new(cluster.client.clone(), group.unwrap_or("console-share-consumer"), id, topic);
    let interrupt = Interrupt::install()?;
    let mut count = 0;
    let mut consume = || -> Result<(), ToolError> {
        let mut idle = idle_max.map(Deadline::after);
        while count < limit && !interrupt.is_set() && idle.is_none_or(|idle| idle.remaining().is_some()) {
            for (record, delivery) in member.fetch(limit - count, cluster.deadline())? {
                call.out.raw(&format(&options, label, &record, Some(delivery)))?;
                count += 1;
                idle = idle_max.map(Deadline::after);
            }
            call.out.flush()?;
            if let Err(error) = member.acknowledge(acknowledgement, cluster.deadline()) {
                note(&format!("WARN {error}; the records may be delivered again"));
            }
        }
        Ok(())
    };
    let result = consume();
    if let Err(error) = member.leave(cluster.deadline()) {
        note(&format!("WARN {error}"));
    }
    note(&format!("Processed a total of {count} messages"));
    interrupt.resume()?;
    result
}
