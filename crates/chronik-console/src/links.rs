//! The data of the links page. It is fetched on demand, with the console user's permissions.

use std::cmp::Reverse;
use std::sync::Arc;
use std::time::Duration;

use chronik_admin::{AdminError, Link, list_links};
use chronik_client::Deadline;
use serde::Serialize;
use serde_json::json;

use crate::collector::Collector;
use crate::response::ConsoleResponse;

/// The maximum number of topics of one link in a response.
const TOPICS_MAX: usize = 200;
/// The timeout. The broker waits about 5 s for an unreachable source.
const LIST_TIMEOUT: Duration = Duration::from_secs(15);

/// A link with some of its topics, and the totals of all of them.
#[derive(Serialize)]
struct ShownLink {
    #[serde(flatten)]
    link: Link,
    topic_count: usize,
    lag_records: u64,
}

pub(crate) fn handle(collector: &Arc<Collector>) -> ConsoleResponse {
    let client = match collector.client() {
        Ok(client) => client,
        Err(reason) => return ConsoleResponse::error(503, &reason),
    };
    let links: Vec<ShownLink> = match list_links(&client, Deadline::after(LIST_TIMEOUT)) {
        Ok(links) => links.into_iter().map(shorten).collect(),
        // The cluster does not support links.
        Err(AdminError::Invalid(_)) => Vec::new(),
        Err(error) => return ConsoleResponse::failure(&error, 409),
    };
    ConsoleResponse::json(&json!({ "links": links }))
}

/// Keeps the topics with a problem, and then those with the most lag.
fn shorten(mut link: Link) -> ShownLink {
    let (topic_count, lag_records) = (link.topics.len(), link.lag_records());
    link.topics.sort_by_key(|topic| Reverse((topic.is_stopped(), topic.reason.is_some(), topic.lag_records)));
    link.topics.truncate(TOPICS_MAX);
    link.topics.sort_by(|one, other| one.name.cmp(&other.name));
    ShownLink { link, topic_count, lag_records }
}

#[cfg(test)]
mod tests {
    use chronik_admin::Mirror;

    use super::*;

    #[test]
    fn long_list_keeps_its_totals_and_the_topics_that_need_attention() {
        let mirror = |index: u64| {
            let mut topic = Mirror::default();
            (topic.name, topic.lag_records) = (format!("{index:03}"), index);
            topic.reason = (index == 0).then(|| "access is denied".to_owned());
            topic
        };
        let shown = shorten(Link { topics: (0..300).map(mirror).collect(), ..Link::default() });
        assert_eq!(
            (shown.topic_count, shown.lag_records, shown.link.topics.len()),
            (300, 44_850, TOPICS_MAX)
        );
        assert_eq!([&shown.link.topics[0].name, &shown.link.topics[1].name], ["000", "101"]);
    }
}
