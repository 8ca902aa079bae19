//! A node's request for a restore, which it publishes with its registration.
//!
//! It is a dynamic config of that node, because a new cluster is not yet in a format with remote storage. It names the
//! node's incarnation, so it ends with the next registration.

use std::fmt;

use chronik_metadata::{Command, ConfigResource, MetadataImage, SetConfig};
use chronik_types::NodeId;

use super::{format_time, has_user_topics};

const CONFIG: &str = "remote.restore.request";

/// The state that a node's settings ask for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Request<'a> {
    /// The bucket's URL, without credentials.
    pub location: &'a str,
    /// `restore.time`, in milliseconds since the epoch.
    pub time_ms: Option<i64>,
}

impl<'a> Request<'a> {
    /// Whether this restore has not begun, and the cluster has no topics that prevent it.
    pub fn is_open(self, image: &MetadataImage) -> bool {
        image.remote_state().is_none_or(|state| state.location != self.location) && !has_user_topics(image)
    }

    /// The command that publishes the request.
    pub fn publish(self, node: NodeId, incarnation: u128) -> Command {
        let time = self.time_ms.map_or_default(|time_ms| time_ms.to_string());
        let value = format!("{incarnation}|{time}|{}", self.location);
        SetConfig::new(&ConfigResource::Broker(node), CONFIG, Some(value)).into()
    }

    /// The open request of a registered node.
    pub fn of(image: &'a MetadataImage, node: NodeId) -> Option<Self> {
        let (incarnation, rest) = image.config(&ConfigResource::Broker(node), CONFIG)?.split_once('|')?;
        let (time, location) = rest.split_once('|')?;
        let request = Self { location, time_ms: time.parse().ok() };
        (incarnation.parse() == Ok(image.registration(node)?.incarnation) && request.is_open(image))
            .then_some(request)
    }

    /// The commands that remove all requests.
    pub fn remove_all(image: &MetadataImage) -> impl Iterator<Item = Command> {
        let nodes = image.registrations().map(|node| ConfigResource::Broker(node.id));
        nodes
            .filter(|node| image.config(node, CONFIG).is_some())
            .map(|node| SetConfig::new(&node, CONFIG, None).into())
    }
}

impl fmt::Display for Request<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.time_ms {
            Some(time_ms) => write!(f, "{} as of {}", self.location, format_time(time_ms)),
            None => write!(f, "the newest state of {}", self.location),
        }
    }
}

/// Whether a restore is in progress, or a running node waits for one.
pub fn is_pending(image: &MetadataImage) -> bool {
    image.remote_state().is_some_and(|state| state.restore.is_some())
        || image.is_config_in_use(CONFIG)
            && image.registrations().any(|node| node.is_active() && Request::of(image, node.id).is_some())
}

/// Checks that all open requests are the same. That of a stopped node counts, because it may be the intended one.
pub fn check_agreement(image: &MetadataImage) -> Result<(), String> {
    let mut requests = image.registrations().filter_map(|node| Some((node.id, Request::of(image, node.id)?)));
    let Some((node, request)) = requests.next() else { return Ok(()) };
    requests.find(|(_, other)| *other != request).map_or(Ok(()), |(other_node, other)| {
        Err(format!(
            "the nodes disagree: node {node} asks for {request}, and node {other_node} for {other}; set the same \
             restore.time (CHRONIK_RESTORE_TIME) and remote.storage.url on all nodes, and restart those that change"
        ))
    })
}
