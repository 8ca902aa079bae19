//! `kafka-transactions`: lists, describes and aborts transactions.

use chronik_admin::{
    Layout, abort_transaction, describe_producers, describe_transaction, find_hanging, list_transactions,
    terminate_transaction,
};
use chronik_types::{TimestampMs, TopicPartition};

use super::Call;
use super::connect::{self, Cluster};
use super::error::{ToolError, fail};
use super::flags::Flags;
use super::print::{header, join, row};
use crate::clock::now;

const FLAGS: &str =
    "topic= partition= broker-id= start-offset= transactional-id|transactionalId= max-transaction-timeout=";
const MINUTE_MS: i64 = 60_000;

type Rows = Result<Vec<Vec<String>>, ToolError>;

pub(super) fn run(call: &mut Call) -> Result<(), ToolError> {
    let flags = Flags::parse(call, &[connect::FLAGS, FLAGS])?;
    let command: fn(&Cluster, &Flags) -> Rows = match flags.words().as_slice() {
        ["list"] => list,
        ["describe"] => describe,
        ["describe-producers"] => producers,
        ["find-hanging"] => hanging,
        ["abort"] => abort,
        ["forceTerminateTransaction"] => terminate,
        _ => {
            return fail(
                "expected list, describe, describe-producers, find-hanging, abort or forceTerminateTransaction",
            );
        }
    };
    let mut rows = command(&Cluster::connect(call, &flags)?, &flags)?;
    let widths = vec![0; rows.first().map_or(0, Vec::len)];
    // Kafka ends each row with a tab.
    for cells in &mut rows {
        cells.push(String::new());
    }
    call.out.table(&widths, "\t", &rows);
    Ok(())
}

fn or_none(number: Option<i64>) -> String {
    number.map_or_else(|| "None".to_owned(), |number| number.to_string())
}

fn list(cluster: &Cluster, _: &Flags) -> Rows {
    let mut rows = header("TransactionalId,Coordinator,ProducerId,TransactionState");
    for it in list_transactions(&cluster.client, &[], cluster.deadline())? {
        rows.push(row(&[&it.transactional_id, &it.coordinator, &it.producer_id, &it.state]));
    }
    Ok(rows)
}

fn describe(cluster: &Cluster, flags: &Flags) -> Rows {
    let it = describe_transaction(&cluster.client, flags.required("transactional-id")?, cluster.deadline())?;
    let mut rows = header(
        "CoordinatorId,TransactionalId,ProducerId,ProducerEpoch,TransactionState,TransactionTimeoutMs,\
         CurrentTransactionStartTimeMs,TransactionDurationMs,TopicPartitions",
    );
    let start = it.start.map(|start| start.0);
    let ids = it
        .topics
        .iter()
        .flat_map(|it| it.partitions.iter().map(move |index| format!("{}-{index}", it.topic)));
    let mut cells = row(&[
        &it.coordinator,
        &it.transactional_id,
        &it.producer_id,
        &it.producer_epoch,
        &it.state,
        &it.timeout_ms,
    ]);
    cells.extend([or_none(start), or_none(start.map(|start| now().0.saturating_sub(start))), join(ids, ",")]);
    rows.push(cells);
    Ok(rows)
}

/// Returns the partition that the flags name, with its topic's metadata.
fn partition(cluster: &Cluster, flags: &Flags) -> Result<(Layout, TopicPartition), ToolError> {
    if flags.has("broker-id") {
        return Err(ToolError::Unsupported("the flag --broker-id with this command".to_owned()));
    }
    let (topic, index) = (flags.required("topic")?, flags.required_number::<i32>("partition")?);
    Ok((Layout::fetch(&cluster.client, [topic], cluster.deadline())?, TopicPartition::new(topic, index)))
}

fn producers(cluster: &Cluster, flags: &Flags) -> Rows {
    let (layout, id) = partition(cluster, flags)?;
    let mut rows = header(
        "ProducerId,ProducerEpoch,LatestCoordinatorEpoch,LastSequence,LastTimestamp,CurrentTransactionStartOffset",
    );
    for it in describe_producers(&cluster.client, &layout, &[id], cluster.deadline())? {
        let (epoch, sequence) = (it.coordinator_epoch.unwrap_or(-1), it.last_sequence.unwrap_or(-1));
        let start = or_none(it.transaction_start_offset);
        rows.push(row(&[
            &it.producer_id,
            &it.producer_epoch,
            &epoch,
            &sequence,
            &it.last_timestamp.0,
            &start,
        ]));
    }
    Ok(rows)
}

fn hanging(cluster: &Cluster, flags: &Flags) -> Rows {
    let (client, deadline) = (&cluster.client, cluster.deadline());
    let (node, index) = (flags.number::<i32>("broker-id")?, flags.number::<i32>("partition")?);
    let layout = match flags.one("topic")? {
        Some(topic) => Layout::fetch(client, [topic], deadline)?,
        None if node.is_some() && index.is_none() => Layout::fetch_all(client, deadline)?,
        None => return fail("find-hanging requires --topic, or --broker-id without --partition"),
    };
    let selected = layout.partitions().filter(|(_, it)| {
        index.is_none_or(|index| index == it.index) && node.is_none_or(|node| it.replicas.contains(&node))
    });
    let ids: Vec<_> = selected.map(|(topic, it)| TopicPartition::new(&**topic, it.index)).collect();
    let minutes = i64::from(flags.number::<i32>("max-transaction-timeout")?.unwrap_or(15));
    let mut rows = header(
        "Topic,Partition,ProducerId,ProducerEpoch,CoordinatorEpoch,StartOffset,LastTimestamp,Duration(min)",
    );
    for it in find_hanging(client, &layout, &ids, TimestampMs(now().0 - minutes * MINUTE_MS), deadline)? {
        let (epoch, start) = (it.coordinator_epoch.unwrap_or(-1), it.transaction_start_offset.unwrap_or(-1));
        let (last, age) = (it.last_timestamp.0, now().0.saturating_sub(it.last_timestamp.0) / MINUTE_MS);
        rows.push(row(&[
            &it.topic,
            &it.partition,
            &it.producer_id,
            &it.producer_epoch,
            &epoch,
            &start,
            &last,
            &age,
        ]));
    }
    Ok(rows)
}

fn abort(cluster: &Cluster, flags: &Flags) -> Rows {
    let ((layout, id), start) = (partition(cluster, flags)?, flags.required_number::<i64>("start-offset")?);
    let all = describe_producers(&cluster.client, &layout, std::slice::from_ref(&id), cluster.deadline())?;
    let Some(producer) = all.iter().find(|it| it.transaction_start_offset == Some(start)) else {
        return fail(format!(
            "no open transaction starts at offset {start} of {id}; describe-producers lists them"
        ));
    };
    abort_transaction(&cluster.client, &layout, producer, cluster.deadline())?;
    Ok(Vec::new())
}

fn terminate(cluster: &Cluster, flags: &Flags) -> Rows {
    let transaction =
        describe_transaction(&cluster.client, flags.required("transactional-id")?, cluster.deadline())?;
    terminate_transaction(&cluster.client, &transaction, cluster.deadline())?;
    Ok(Vec::new())
}
