//! The requests and results of flushes and reclaims, which the metadata stores as cluster-wide dynamic configs, and the
//! digests that show whether a flush is complete.

use std::fmt;

use chronik_metadata::MetadataImage;
use chronik_protocol::messages::{AlterRemoteOperationRequest, DescribeRemoteOperationResponse};

use crate::checkpoint::CheckpointId;

/// The config with the [`FlushRequest`] in progress.
pub const REQUEST_CONFIG: &str = "remote.flush.request";
/// The config with the id of the `chronik remote reclaim` in progress, whose outcome is a [`FlushResult`] too.
pub const RECLAIM_CONFIG: &str = "remote.reclaim.request";
/// The config with the latest [`FlushResult`].
pub const RESULT_CONFIG: &str = "remote.flush.result";
/// The maximum number of causes in a broker's report, and in a result.
pub const CAUSES_MAX: usize = 20;
/// How long the controller waits for the brokers' reports after their uploads have timed out.
pub const REPORT_WAIT_MS: u64 = 10_000;

/// The action of `AlterRemoteOperation` that starts an operation.
pub const START: i8 = 0;
/// The action that removes an operation without a result.
pub const WITHDRAW: i8 = 1;
/// The action that removes the latest result.
pub const REMOVE_RESULT: i8 = 2;

/// The config with the operation in progress.
pub const fn pending_config(is_reclaim: bool) -> &'static str {
    if is_reclaim { RECLAIM_CONFIG } else { REQUEST_CONFIG }
}

/// The config that a request changes, and its new value.
pub fn config_change(
    request: &AlterRemoteOperationRequest,
) -> Result<(String, Option<String>), &'static str> {
    let (pending, id) = (pending_config(request.is_reclaim).to_owned(), request.id.cast_unsigned());
    match (request.action, id, u64::try_from(request.wait_ms)) {
        (START, 1.., _) if request.is_reclaim => Ok((pending, Some(id.to_string()))),
        (START, 1.., Ok(wait_ms)) => Ok((pending, Some(FlushRequest { id, wait_ms }.to_string()))),
        (START, ..) => Err("To start an operation, send an id other than 0 and a wait that is not negative."),
        (WITHDRAW, ..) => Ok((pending, None)),
        (REMOVE_RESULT, ..) => Ok((RESULT_CONFIG.to_owned(), None)),
        _ => Err("The action must be 0 (start), 1 (withdraw) or 2 (remove the result)."),
    }
}

/// Describes an operation from the values of its [`pending_config`] and of [`RESULT_CONFIG`].
pub fn describe(has_bucket: bool, [pending, result]: [Option<&str>; 2]) -> DescribeRemoteOperationResponse {
    let pending_id =
        pending.and_then(|text| FlushRequest::parse(text).map_or(text.parse().ok(), |it| Some(it.id)));
    let result = result.and_then(FlushResult::parse).unwrap_or_default();
    DescribeRemoteOperationResponse {
        has_bucket,
        pending_id: pending_id.unwrap_or(0).cast_signed(),
        finished_id: result.id.cast_signed(),
        checkpoint: result.checkpoint.map(CheckpointId::key),
        causes: result.causes,
        ..Default::default()
    }
}

/// Asks all brokers to upload their records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FlushRequest {
    /// A random number.
    pub id: u64,
    /// How long the uploads may take.
    pub wait_ms: u64,
}

impl FlushRequest {
    /// Parses the `Display` format.
    pub fn parse(text: &str) -> Option<Self> {
        let (id, wait_ms) = text.split_once('|')?;
        Some(Self { id: id.parse().ok()?, wait_ms: wait_ms.parse().ok()? })
    }
}

impl fmt::Display for FlushRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}|{}", self.id, self.wait_ms)
    }
}

/// The outcome of a flush.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FlushResult {
    /// The request's id.
    pub id: u64,
    /// The checkpoint, if it was written.
    pub checkpoint: Option<CheckpointId>,
    /// Why the checkpoint is not complete; empty if it is.
    pub causes: Vec<String>,
}

impl FlushResult {
    /// Parses the `Display` format.
    pub fn parse(text: &str) -> Option<Self> {
        let mut parts = text.split('|');
        let (id, checkpoint) = (parts.next()?.parse().ok()?, CheckpointId::parse(parts.next()?));
        Some(Self { id, checkpoint, causes: parts.map(str::to_owned).collect() })
    }
}

impl fmt::Display for FlushResult {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}|{}", self.id, self.checkpoint.map_or_default(CheckpointId::key))?;
        self.causes.iter().try_for_each(|cause| write!(f, "|{}", cause.replace('|', " ")))
    }
}

/// A digest that changes when records are uploaded or abandoned.
pub fn heads_digest(image: &MetadataImage) -> u32 {
    let ends = image.remote_heads().filter_map(|(key, head)| Some((key, head.contents.as_ref()?.end_offset)));
    ends.fold(0, |crc, (key, end_offset)| {
        let parts =
            [&key.topic_id.0.to_be_bytes()[..], &key.index.get().to_be_bytes(), &end_offset.to_be_bytes()];
        parts.into_iter().fold(crc, chronik_types::crc32c_append)
    })
}

/// A digest that also changes with every election.
pub fn heads_and_leaders_digest(image: &MetadataImage) -> u32 {
    let partitions = image.topics().flat_map(|topic| topic.partitions());
    partitions.fold(heads_digest(image), |crc, (_, partition)| {
        chronik_types::crc32c_append(crc, &partition.leader_epoch.get().to_be_bytes())
    })
}

/// Whether an image has the heads of a flush that left no record out.
pub fn is_complete(image: &MetadataImage) -> bool {
    image
        .remote_state()
        .and_then(|state| state.flushed_digest)
        .is_some_and(|digest| digest == heads_digest(image))
}
