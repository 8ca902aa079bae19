//! Creates, alters, promotes, resumes and deletes links.

use std::collections::BTreeMap;
use std::time::Duration;

use chronik_client::{Address, Client, ClientError, Deadline};
use chronik_protocol::frame::FrameError;
use chronik_protocol::messages::AlterLinkRequestV1;
use chronik_protocol::messages::alter_link_request_v1::{LinkSetting, LinkTopicConfig};
use chronik_types::ErrorCode;

use super::denied_writes::destination_warning;
use super::{cause, send};
use crate::error::AdminError;

/// The options of a link. `None` leaves one unchanged, or at its default. It holds credentials, so it has no `Debug`.
#[derive(Clone, Default)]
pub struct LinkOptions {
    /// The source's bootstrap addresses.
    pub sources: Option<Vec<Address>>,
    /// How to connect, from [`chronik_client::link_settings`].
    pub settings: Option<BTreeMap<String, Vec<u8>>>,
    /// Matches the whole names of the topics to mirror.
    pub topics_regex: Option<String>,
    /// Matches the whole names of topics to leave out.
    pub excluded_topics_regex: Option<String>,
    /// Changes of the configs that the link sets on its mirrors. `None` removes one.
    pub topic_configs: Vec<(String, Option<String>)>,
    /// Whether a validation only warns of what cannot be copied, as the change itself does.
    pub is_preview: bool,
    /// Matches the whole ids of the groups whose offsets are copied.
    pub groups_regex: Option<String>,
    /// The limit on copying, or 0 for none.
    pub bytes_per_second: Option<u64>,
    /// Whether to copy the source's ACLs once.
    pub copies_acls: bool,
    /// Whether to copy the source's quotas once.
    pub copies_quotas: bool,
}

/// How topics are promoted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Promotion {
    /// Once the user has stopped the producers and everything is copied.
    Lossless,
    /// The same, after adding an ACL at the source that stops the producers.
    DenyingWrites,
    /// At once, without the source.
    Failover,
}

/// A change of a link. An empty list of topics means all.
#[derive(Clone)]
pub enum LinkChange {
    /// Creates the link.
    Create(LinkOptions),
    /// Changes its options.
    Alter(LinkOptions),
    /// Makes topics writable.
    Promote {
        /// The topics.
        topics: Vec<String>,
        /// The kind of promotion.
        promotion: Promotion,
        /// How long the broker waits until the topics can be promoted.
        wait: Duration,
    },
    /// Restarts stopped topics.
    Resume {
        /// The topics.
        topics: Vec<String>,
        /// Whether to remove records that differ from the source's.
        truncates: bool,
    },
    /// Deletes the link, and keeps its topics.
    Delete,
}

/// The result of a change.
#[derive(Clone, Debug)]
pub struct LinkOutcome {
    /// The topics that were created, promoted, resumed or kept.
    pub topics: Vec<String>,
    /// What the user should know.
    pub warnings: Vec<String>,
}

impl LinkChange {
    /// Returns the verb of the change.
    pub const fn action(&self) -> &'static str {
        match self {
            Self::Create(_) => "create",
            Self::Alter(_) => "alter",
            Self::Promote { .. } => "promote",
            Self::Resume { .. } => "resume",
            Self::Delete => "delete",
        }
    }

    fn request(&self, deadline: Deadline) -> AlterLinkRequestV1 {
        let base =
            AlterLinkRequestV1 { timeout_ms: crate::changes::timeout_ms(deadline), ..Default::default() };
        match self {
            Self::Create(options) => AlterLinkRequestV1 { action: 0, ..options.request(base) },
            Self::Alter(options) => AlterLinkRequestV1 { action: 1, ..options.request(base) },
            Self::Promote { topics, promotion, wait } => AlterLinkRequestV1 {
                action: 2,
                topics: topics.clone(),
                denies_writes: *promotion == Promotion::DenyingWrites,
                is_failover: *promotion == Promotion::Failover,
                timeout_ms: i32::try_from(wait.as_millis()).unwrap_or(i32::MAX),
                ..base
            },
            Self::Resume { topics, truncates } => {
                AlterLinkRequestV1 { action: 3, topics: topics.clone(), truncates: *truncates, ..base }
            }
            Self::Delete => AlterLinkRequestV1 { action: 4, ..base },
        }
    }
}

impl LinkOptions {
    fn request(&self, base: AlterLinkRequestV1) -> AlterLinkRequestV1 {
        let setting = |(name, value): (String, Vec<u8>)| LinkSetting { name, value: value.into() };
        AlterLinkRequestV1 {
            sources: self.sources.as_ref().map(|all| all.iter().map(ToString::to_string).collect()),
            settings: self.settings.clone().map(|all| all.into_iter().map(setting).collect()),
            topics_regex: self.topics_regex.clone(),
            excluded_topics_regex: self.excluded_topics_regex.clone(),
            topic_configs: (self.topic_configs.iter().cloned())
                .map(|(name, value)| LinkTopicConfig { name, value })
                .collect(),
            is_preview: self.is_preview,
            groups_regex: self.groups_regex.clone(),
            bytes_per_second: self
                .bytes_per_second
                .map_or(-1, |rate| i64::try_from(rate).unwrap_or(i64::MAX)),
            copies_acls: self.copies_acls,
            copies_quotas: self.copies_quotas,
            ..base
        }
    }
}

/// Changes a link, or only validates the change. The request is sent once: if its response is lost, the error says that
/// the outcome is unknown.
pub fn alter_link(
    client: &Client,
    name: &str,
    change: &LinkChange,
    validate_only: bool,
    deadline: Deadline,
) -> Result<LinkOutcome, AdminError> {
    let request = AlterLinkRequestV1 { name: name.to_owned(), validate_only, ..change.request(deadline) };
    let operation = match change {
        LinkChange::Promote { .. } | LinkChange::Resume { .. } => {
            format!("cannot {} the topics of link {name}", change.action())
        }
        LinkChange::Create(_) | LinkChange::Alter(_) | LinkChange::Delete => {
            format!("cannot {} link {name}", change.action())
        }
    };
    let response = match send(client, &request, &operation, deadline) {
        Err(AdminError::Client(error)) if !validate_only && error.is_silence() && !error.is_unsent() => {
            return Err(AdminError::Unavailable {
                operation: format!("the request to {} link {name} got no response", change.action()),
                reason: format!("{error}. It may have been applied; check with 'chronik link list'"),
            });
        }
        // Version 0 cannot hold these options.
        Err(AdminError::Client(ClientError::Protocol { source, .. }))
            if matches!(*source, FrameError::Encode { .. })
                && (request.excluded_topics_regex.is_some() || !request.topic_configs.is_empty()) =>
        {
            let reason = "--exclude-topics and --topic-config require data format 9; upgrade all nodes and run \
                 'chronik upgrade finalize'";
            return Err(AdminError::Rejected { operation, reason: reason.to_owned() });
        }
        response => response?,
    };
    if response.error_code != 0 {
        let reason = cause(response.error_code, response.error_message.as_deref());
        if response.error_code == ErrorCode::RequestTimedOut.code() {
            return Err(AdminError::Unavailable { operation, reason });
        }
        return Err(AdminError::Rejected { operation, reason });
    }
    // This comes first, because it blocks all producers.
    let denied = destination_warning(client, &response.topics, deadline);
    Ok(LinkOutcome {
        topics: response.topics,
        warnings: denied.into_iter().chain(response.warnings).collect(),
    })
}
