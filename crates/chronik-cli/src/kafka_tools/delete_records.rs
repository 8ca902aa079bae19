//! `kafka-delete-records`: advances the log start offsets of partitions.

use chronik_admin::{AdminError, Layout, OffsetSpec, missing_offset_error, offsets_at, trim};
use chronik_types::TopicPartition;
use serde::Deserialize;

use super::connect::{self, Cluster};
use super::error::ToolError;
use super::flags::Flags;
use super::{Call, partition_file};

#[derive(Deserialize)]
struct Target {
    offset: i64,
}

pub(super) fn run(call: &mut Call) -> Result<(), ToolError> {
    let flags = Flags::parse(call, &[connect::FLAGS, "offset-json-file="])?;
    let targets = partition_file::read::<Target>(flags.required("offset-json-file")?)?;
    let cluster = Cluster::connect(call, &flags)?;
    let layout = Layout::fetch_all(&cluster.client, cluster.deadline())?;
    call.out.line("Executing records delete operation");
    call.out.line("Records delete operation completed:");
    let mut result = Ok(());
    for (id, target) in &targets {
        match delete(&cluster, &layout, id, target.offset) {
            Ok(start) => call.out.line(&format!("partition: {id}\tlow_watermark: {start}")),
            Err(error) => {
                call.out.line(&format!("partition: {id}\terror: {error}"));
                result = Err(ToolError::Reported);
            }
        }
    }
    result
}

/// Returns the new log start offset.
fn delete(cluster: &Cluster, layout: &Layout, id: &TopicPartition, offset: i64) -> Result<i64, AdminError> {
    let (client, deadline) = (&cluster.client, cluster.deadline());
    if layout.partition(id).is_none() {
        return Err(AdminError::Invalid("the partition does not exist".to_owned()));
    }
    trim(client, layout, &[(id.clone(), offset)].into(), deadline)?;
    let starts = offsets_at(client, layout, [id.clone()], OffsetSpec::Start, deadline)?;
    starts.get(id).map(|start| start.offset).ok_or_else(|| missing_offset_error(client, layout, id, deadline))
}
