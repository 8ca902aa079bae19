//! Lists and loads tables. A table reveals data through its metadata, so both need READ on the topic.

use std::num::NonZeroUsize;
use std::time::Duration;

use chronik_metadata::MetadataLog as _;
use chronik_security::Requester;
use chronik_table::{TableError, versions};
use chronik_types::{TopicId, validate_topic_name};
use serde_json::{Value, json};
use tokio::sync::Semaphore;
use tokio::time::timeout;

use super::Parameters;
use super::failure::Failure;
use crate::config::REMOTE_URL;
use crate::node_sources::NodeSources;

/// The only namespace.
pub(super) const NAMESPACE: &str = "kafka";
/// Separates the levels of a namespace.
const SEPARATOR: char = '\u{1f}';
/// Names a denied load in the audit log.
const LOAD_ROUTE: &str = "GET /iceberg/v1/namespaces/{namespace}/tables/{table}";
/// It leaves time to respond within the HTTP port's timeout.
const LOAD_TIMEOUT: Duration = Duration::from_secs(20);

/// The tables, as one client sees them.
pub(super) struct Tables<'a> {
    pub(super) node: &'a NodeSources,
    pub(super) requester: Requester,
}

impl Tables<'_> {
    /// A page's token is the last name of the previous page. A client that sends none, not even an empty one, expects
    /// all tables.
    pub(super) fn list(&self, query: &Parameters<'_>) -> Result<Value, Failure> {
        let after = query.get("pageToken").map(|it| &**it);
        let size = query.get("pageSize").map(|it| it.parse::<NonZeroUsize>()).transpose();
        let size = size
            .map_err(|_| Failure::new(400, "Cannot list the tables: pageSize must be a positive integer."))?;
        let size = after.and(size).map_or(usize::MAX, NonZeroUsize::get);
        let image = self.node.metadata.image();
        let topics = image.tables().filter_map(|table| image.topic_by_id(table.topic_id));
        let mut names: Vec<&str> = topics
            .map(|topic| &*topic.name)
            .filter(|name| after < Some(*name) && self.is_readable(name))
            .collect();
        names.sort_unstable();
        let page: Vec<_> =
            names.iter().take(size).map(|name| json!({ "namespace": [NAMESPACE], "name": name })).collect();
        let mut body = json!({ "identifiers": page });
        if size < names.len() {
            body["next-page-token"] = names[size - 1].into();
        }
        Ok(body)
    }

    fn is_readable(&self, topic: &str) -> bool {
        self.node.broker.may_list_table(&self.requester, topic)
    }

    /// The id of a table, and its topic. The response to a client without READ does not depend on whether it exists.
    pub(super) fn find(&self, namespace: &str, name: &str) -> Result<(TopicId, String), Failure> {
        let image = self.node.metadata.image();
        let table_of = |topic: &str| Some(image.table_of(image.topic(topic)?.id)?.id);
        let is_allowed = |topic: &str| self.node.broker.authorize_table(&self.requester, topic, LOAD_ROUTE);
        let topic = match namespace.split_once(SEPARATOR) {
            // Clients split `kafka.a.b` at every dot. Java also tries this path for a metadata table, such as
            // `kafka.a.snapshots`, and continues only after a 404. So a denial is logged only if the table exists.
            Some((NAMESPACE, levels)) => Some(format!("{levels}.{name}").replace(SEPARATOR, "."))
                .filter(|it| self.is_readable(it) || table_of(it).is_some() && is_allowed(it)),
            _ => (namespace == NAMESPACE).then(|| name.to_owned()),
        };
        let topic =
            topic.filter(|it| validate_topic_name(it).is_ok()).ok_or_else(|| no_table(namespace, name))?;
        if !is_allowed(&topic) {
            let user = self.requester.principal();
            return Err(Failure::new(
                403,
                format!("Cannot load the table: {user} needs READ on the topic '{topic}'."),
            ));
        }
        table_of(&topic).map(|id| (id, topic)).ok_or_else(|| no_table(namespace, name))
    }

    /// The JSON of the response, with the newest metadata file as it is stored.
    pub(super) async fn load(&self, id: TopicId, name: &str, loads: &Semaphore) -> Result<String, Failure> {
        let failure =
            |status, cause: &str| Failure::new(status, format!("Cannot load the table '{name}': {cause}."));
        let place = self.node.broker.tables.place(id);
        let place = place.ok_or_else(|| {
            failure(503, &format!("this node has no {REMOTE_URL}; set it, or use another node"))
        })?;
        let loading = async {
            let _permit = loads.acquire().await;
            let version = Box::pin(versions::newest(&place)).await?;
            // A corrupt file must not become a part of the response.
            version.map(|version| version.summary().map(|_| version)).transpose()
        };
        match timeout(LOAD_TIMEOUT, loading).await {
            Ok(Ok(Some(version))) => {
                let (location, metadata) = (Value::from(version.url), String::from_utf8_lossy(&version.json));
                Ok(format!(r#"{{"metadata-location":{location},"metadata":{metadata},"config":{{}}}}"#))
            }
            Ok(Ok(None)) => Err(Failure {
                kind: "NoSuchTableException",
                ..failure(404, "the bucket has no metadata for it; see `chronik table describe`")
            }),
            Ok(Err(error @ TableError::Unreadable { .. })) => Err(failure(500, &error.to_string())),
            Ok(Err(error)) => Err(failure(503, &error.to_string())),
            Err(_) => Err(failure(503, "the bucket has not responded in time; try again")),
        }
    }
}

pub(super) fn no_namespace(name: &str) -> Failure {
    let message = format!(
        "Namespace does not exist: {}. All tables are in '{NAMESPACE}'.",
        name.replace(SEPARATOR, ".")
    );
    Failure { status: 404, kind: "NoSuchNamespaceException", message }
}

fn no_table(namespace: &str, name: &str) -> Failure {
    let message = format!(
        "Table does not exist: {}.{name}. A topic gets the table {NAMESPACE}.TOPIC if it has iceberg.mode and the nodes \
         have {REMOTE_URL}; see `chronik table list`.",
        namespace.replace(SEPARATOR, ".")
    );
    Failure { status: 404, kind: "NoSuchTableException", message }
}
