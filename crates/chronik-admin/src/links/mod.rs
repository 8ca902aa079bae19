//! Describes and changes links, which copy topics from another cluster.

mod catch_up;
mod change;
mod denied_writes;
mod mirrors;

use chronik_client::{Ask, Client, ClientError, Deadline};
use chronik_protocol::messages::DescribeLinksRequest;
use chronik_protocol::messages::describe_links_response::{DescribedLink, DescribedMirror, MirrorPartition};
use chronik_types::ErrorCode;
use serde::Serialize;

pub use catch_up::CatchUp;
pub use change::{LinkChange, LinkOptions, LinkOutcome, Promotion, alter_link};
pub use denied_writes::source_deny_notice;
pub(crate) use denied_writes::{denied_topics, removal_command};
pub(crate) use mirrors::mirror_links;

use crate::error::{AdminError, reason, to_error};

/// A link to a source cluster.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Link {
    /// The link's name.
    pub name: String,
    /// The source's bootstrap addresses, separated by commas.
    pub source: String,
    /// What is not copied, and why.
    pub warnings: Vec<String>,
    /// The topics that the link has created.
    pub topics: Vec<Mirror>,
    /// Whether the source's end offsets are from now, and a requested refresh has copied everything.
    #[serde(skip)]
    pub is_current: bool,
}

/// A topic that a link has created.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Mirror {
    /// The topic's name.
    pub name: String,
    /// `mirroring`, `promoting`, `promoted` or `stopped`.
    pub state: String,
    /// The number of offsets that are yet to be copied.
    pub lag_records: u64,
    /// Why the topic is stopped or cannot be copied now.
    pub reason: Option<String>,
    #[serde(skip)]
    pub(crate) partitions: Vec<MirrorPartition>,
}

impl Link {
    /// Returns the lag of all topics.
    pub fn lag_records(&self) -> u64 {
        self.topics.iter().fold(0, |sum, topic| sum.saturating_add(topic.lag_records))
    }
}

impl Mirror {
    /// Returns whether the topic is neither copied nor writable.
    pub fn is_stopped(&self) -> bool {
        self.state == "stopped"
    }

    /// Returns whether the topic is writable.
    pub fn is_promoted(&self) -> bool {
        self.state == "promoted"
    }
}

impl From<DescribedLink> for Link {
    fn from(link: DescribedLink) -> Self {
        let mirror = |topic: DescribedMirror| Mirror {
            name: topic.name,
            state: topic.state,
            lag_records: u64::try_from(topic.lag_records).unwrap_or(0),
            reason: topic.reason.filter(|reason| !reason.is_empty()),
            partitions: topic.partitions,
        };
        Self {
            name: link.name,
            source: link.sources.join(","),
            warnings: link.warnings,
            topics: link.topics.into_iter().map(mirror).collect(),
            is_current: link.is_current,
        }
    }
}

/// Describes all links. The broker asks each source for its end offsets, which takes about 5 s if one is unreachable.
pub fn list_links(client: &Client, deadline: Deadline) -> Result<Vec<Link>, AdminError> {
    describe(
        client,
        &DescribeLinksRequest { name: None, ..Default::default() },
        "cannot list links",
        deadline,
    )
}

/// Describes a link. With `refreshes`, it first copies new topics, configs and group offsets.
pub fn describe_link(
    client: &Client,
    name: &str,
    refreshes: bool,
    deadline: Deadline,
) -> Result<Link, AdminError> {
    let request = DescribeLinksRequest { name: Some(name.to_owned()), refreshes, ..Default::default() };
    let links = describe(client, &request, &format!("cannot describe link {name}"), deadline)?;
    links.into_iter().next().ok_or_else(|| {
        AdminError::Invalid(format!("link {name} does not exist; run 'chronik link list' to see all links"))
    })
}

fn describe(
    client: &Client,
    request: &DescribeLinksRequest,
    operation: &str,
    deadline: Deadline,
) -> Result<Vec<Link>, AdminError> {
    let response = send(client, request, operation, deadline)?;
    let Some(error) = to_error(response.error_code) else {
        return Ok(response.links.into_iter().map(Link::from).collect());
    };
    let operation = operation.to_owned();
    let reason = cause(response.error_code, response.error_message.as_deref());
    Err(if error == ErrorCode::ClusterAuthorizationFailed {
        AdminError::NotPermitted { operation, reason }
    } else if matches!(
        error,
        ErrorCode::RequestTimedOut | ErrorCode::NotController | ErrorCode::BrokerNotAvailable
    ) {
        AdminError::Unavailable { operation, reason }
    } else {
        AdminError::Rejected { operation, reason }
    })
}

/// Formats an error's cause. A message such as `Cannot create link 'old': …` repeats the operation, and its code adds
/// nothing.
pub(crate) fn cause(code: i16, message: Option<&str>) -> String {
    match message.filter(|text| text.starts_with("Cannot ")).and_then(|text| text.split_once(": ")) {
        Some((_, cause)) => cause.trim_end_matches('.').to_owned(),
        None => reason(code, message),
    }
}

fn send<Q: Ask>(
    client: &Client,
    request: &Q,
    operation: &str,
    deadline: Deadline,
) -> Result<Q::Answer, AdminError> {
    client.any_once(request, deadline).map_err(|error| {
        let ClientError::Unsupported { address, .. } = &error else { return error.into() };
        AdminError::Invalid(format!(
            "{operation}: the cluster at {address} does not support links. If it is Kafka, name it in --source, and \
             name Chronik in -b. If it is Chronik, upgrade all its nodes and run 'chronik upgrade finalize'"
        ))
    })
}
