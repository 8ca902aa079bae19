//! `ListSetAside` (key 32012), `ReadSetAside` (key 32013) and `DiscardSetAside` (key 32014), Chronik's own APIs for the
//! records that this node has set aside (ADR 95). The files of a topic that the metadata lacks need `ALTER` on the
//! cluster to be read or discarded.

use std::path::Path;
use std::sync::Arc;

use chronik_log::SetAsideFile;
use chronik_protocol::messages::list_set_aside_response::ListedFile;
use chronik_protocol::messages::{
    DiscardSetAsideRequest, DiscardSetAsideResponse, ListSetAsideRequest, ListSetAsideResponse,
    ReadSetAsideRequest, ReadSetAsideResponse,
};
use chronik_security::{Operation, Resource, ResourceType};
use chronik_types::ErrorCode;

use super::entry::{self, Api, RequiredAcl, error_response};
use crate::authorization::rejection;
use crate::broker::Broker;
use crate::context::RequestContext;
use crate::partitions::set_aside_topic;

/// The most files in one response.
const FILES_MAX: usize = 10_000;
/// The offsets of a stray directory.
const NO_OFFSET: i64 = -1;

/// The handler of `ListSetAside`.
pub(super) struct ListSetAside;

impl Api for ListSetAside {
    type Request = ListSetAsideRequest;
    type Response = ListSetAsideResponse;

    const VERSIONS: (i16, i16) = (0, 0);
    const REQUIRED_ACL: Option<RequiredAcl> =
        Some(RequiredAcl { operation: Operation::Describe, resource: entry::Resource::Topic });

    fn handle(broker: &Arc<Broker>, context: RequestContext, request: Self::Request) {
        let permissions = broker.access_control.permissions(&context);
        if !request.topic.is_empty()
            && !permissions.authorize(Operation::Describe, Resource::topic(&request.topic))
        {
            let error_code = ErrorCode::TopicAuthorizationFailed.code();
            return context.reply(&Self::Response { error_code, ..Default::default() });
        }
        let (image, mut files) = (broker.cluster.metadata.image(), broker.partitions.set_aside_files());
        files.retain(|(topic, file)| {
            (request.topic.is_empty() || request.topic == *topic)
                && !broker.partitions.is_in_grace_period(&image, file)
                && permissions.is_visible(Operation::Describe, Resource::topic(topic))
        });
        // Their topics may no longer exist.
        let lists_strays =
            request.topic.is_empty() && permissions.is_visible(Operation::Describe, Resource::CLUSTER);
        drop(permissions);
        let files = files.into_iter().map(|(topic, file)| ListedFile {
            topic,
            partition_index: file.partition.get(),
            path: file.path().display().to_string(),
            start_offset: file.offsets.start.get(),
            end_offset: file.offsets.end.get(),
            size_bytes: long(file.size_bytes),
            is_pending: file.is_pending,
        });
        let (mut files, logs) = (files.collect::<Vec<_>>(), Arc::clone(&broker.partitions.logs));
        let offline = logs.dirs().offline().first().map(|_| "a log directory is offline");
        if !lists_strays || !logs.may_have_stray_dirs() {
            return respond(context, files, offline);
        }
        let Some(guard) = broker.partitions.admit_set_aside_request() else {
            return respond(context, files, Some("too many requests wait for the disk"));
        };
        broker.partitions.logs.offload(move || {
            files.extend(logs.stray_dirs().into_iter().map(|dir| ListedFile {
                topic: dir.partition.topic.to_string(),
                partition_index: dir.partition.partition.get(),
                path: dir.path.display().to_string(),
                start_offset: NO_OFFSET,
                end_offset: NO_OFFSET,
                size_bytes: long(dir.size_bytes),
                // Release 0.6.0 would otherwise report a loss.
                is_pending: true,
            }));
            respond(context, files, offline);
            drop(guard);
        });
    }
}

fn respond(context: RequestContext, mut files: Vec<ListedFile>, incomplete_reason: Option<&str>) {
    let too_many = (FILES_MAX < files.len()).then(|| format!("it has more than {FILES_MAX} files"));
    // Lost records take precedence.
    files.sort_by_key(|file| file.is_pending);
    files.truncate(FILES_MAX);
    let incomplete_reason = too_many.or(incomplete_reason.map(str::to_owned));
    context.reply(&ListSetAsideResponse { incomplete_reason, files, ..Default::default() });
}

/// The handler of `ReadSetAside`.
pub(super) struct ReadSetAside;

impl Api for ReadSetAside {
    type Request = ReadSetAsideRequest;
    type Response = ReadSetAsideResponse;

    const VERSIONS: (i16, i16) = (0, 0);
    const REQUIRED_ACL: Option<RequiredAcl> =
        Some(RequiredAcl { operation: Operation::Read, resource: entry::Resource::Topic });

    error_response!();

    fn handle(broker: &Arc<Broker>, context: RequestContext, request: Self::Request) {
        let (file, guard) = match admit(broker, &context, Operation::Read, &request.topic, &request.path) {
            Ok(admitted) => admitted,
            Err(error) => return Self::reject(context, request, error),
        };
        let Ok(position) = u64::try_from(request.position) else {
            return Self::reject(context, request, (ErrorCode::InvalidRequest, "The position is negative."));
        };
        let resources = [("topic", request.topic.as_str())];
        broker.cluster.report_read(context.requester().actor(), context.api_key().name(), &resources);
        let logs = Arc::clone(&broker.partitions.logs);
        broker.partitions.logs.offload(move || {
            match logs.read_set_aside(&file, position) {
                Ok(chunk) => context.reply(&Self::Response {
                    batches: chunk.batches.into(),
                    corrupt_bytes: long(chunk.corrupt_bytes),
                    next_position: chunk.next_position.map_or(-1, long),
                    ..Default::default()
                }),
                Err(error) => Self::reject(context, request, (error.error_code(), &error.to_string())),
            }
            drop(guard);
        });
    }
}

/// The handler of `DiscardSetAside`, which needs the ACL of `DeleteRecords`.
pub(super) struct DiscardSetAside;

impl Api for DiscardSetAside {
    type Request = DiscardSetAsideRequest;
    type Response = DiscardSetAsideResponse;

    const VERSIONS: (i16, i16) = (0, 0);
    const REQUIRED_ACL: Option<RequiredAcl> =
        Some(RequiredAcl { operation: Operation::Delete, resource: entry::Resource::Topic });

    error_response!();

    fn handle(broker: &Arc<Broker>, context: RequestContext, request: Self::Request) {
        let (file, guard) = match admit(broker, &context, Operation::Delete, &request.topic, &request.path) {
            Ok(_) if request.validate_only => return context.reply(&Self::Response::default()),
            Ok(admitted) => admitted,
            Err(error) => return Self::reject(context, request, error),
        };
        let logs = Arc::clone(&broker.partitions.logs);
        broker.partitions.logs.offload(move || {
            match logs.discard_set_aside(&file) {
                Ok(()) => {
                    tracing::info!(
                        "Discarded the set-aside offsets {} to {} of {}-{} for {}",
                        file.offsets.start,
                        file.offsets.end.get() - 1,
                        request.topic,
                        file.partition,
                        context.requester(),
                    );
                    context.reply(&Self::Response::default());
                }
                Err(error) => Self::reject(context, request, (error.error_code(), &error.to_string())),
            }
            drop(guard);
        });
    }
}

/// Checks a request's ACLs, and finds its file among those of its topic.
fn admit(
    broker: &Broker,
    context: &RequestContext,
    operation: Operation,
    topic: &str,
    path: &str,
) -> Result<(SetAsideFile, Arc<()>), (ErrorCode, &'static str)> {
    let permissions = broker.access_control.permissions(context);
    if !permissions.authorize(operation, Resource::topic(topic)) {
        return Err(rejection(ResourceType::Topic));
    }
    let not_found =
        (ErrorCode::ResourceNotFound, "The topic has no such file. See `chronik set-aside list`.");
    let file = broker.partitions.logs.set_aside_file(Path::new(path)).ok_or(not_found)?;
    let image = broker.cluster.metadata.image();
    if set_aside_topic(&image, &file) != topic {
        return Err(not_found);
    }
    let is_known = image.topic_by_id(file.topic_id).is_some();
    if !is_known && !permissions.authorize(Operation::Alter, Resource::CLUSTER) {
        return Err(rejection(ResourceType::Cluster));
    }
    let busy = (ErrorCode::ThrottlingQuotaExceeded, "Too many requests wait for the disk. Try again.");
    Ok((file, broker.partitions.admit_set_aside_request().ok_or(busy)?))
}

fn long(bytes: u64) -> i64 {
    i64::try_from(bytes).unwrap_or(i64::MAX)
}
