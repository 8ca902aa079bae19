//! Creates the topics of `KAFKA_CREATE_TOPICS`, as a client of this node.

use std::sync::Arc;
use std::time::Duration;

use chronik_admin::{AdminError, Creation, create_each_topic};
use chronik_client::{Address, Bootstrap, Client, Deadline};

use crate::config::InitialTopic;

/// How long to retry, since the brokers for further replicas may start later.
const WAIT_MAX: Duration = Duration::from_mins(10);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_BACKOFF: Duration = Duration::from_secs(1);

/// Starts a thread that creates the missing topics. It holds no state, so a shutdown does not wait for it.
pub(crate) fn start(node: i32, mut topics: Vec<InitialTopic>, addresses: Vec<Address>) {
    let bootstrap =
        Bootstrap { addresses, origin: "KAFKA_CREATE_TOPICS".to_owned(), security: Arc::default() };
    let run = move || {
        let (deadline, mut is_first) = (Deadline::after(WAIT_MAX), true);
        while !topics.is_empty() {
            let is_last = !is_first && !deadline.pause(RETRY_BACKOFF);
            topics.retain(|topic| {
                let Err(error) = create(&bootstrap, node, topic) else { return false };
                if is_last {
                    tracing::error!(
                        "KAFKA_CREATE_TOPICS: {error}; run 'chronik topic create {}'",
                        topic.name
                    );
                } else if is_first {
                    tracing::warn!("KAFKA_CREATE_TOPICS: {error}; retrying for {} s", WAIT_MAX.as_secs());
                }
                !is_last
            });
            is_first = false;
        }
    };
    if let Err(error) = std::thread::Builder::new().name("initial-topics".to_owned()).spawn(run) {
        tracing::error!("Cannot start a thread for KAFKA_CREATE_TOPICS: {error}; run 'chronik topic create'");
    }
}

fn create(bootstrap: &Bootstrap, node: i32, topic: &InitialTopic) -> Result<(), AdminError> {
    let deadline = Deadline::after(REQUEST_TIMEOUT);
    let client = Client::connect_to(bootstrap, Some(node), deadline)?;
    let policy = topic.cleanup_policy.clone().map(|policy| ("cleanup.policy".to_owned(), Some(policy)));
    let (names, partitions, replicas) = ([topic.name.clone()], Some(topic.partitions), Some(topic.replicas));
    match create_each_topic(&client, &names, partitions, replicas, policy.as_slice(), false, deadline)?.pop()
    {
        Some(Creation::Failed(_, error)) => Err(error),
        Some(Creation::Created(_) | Creation::Exists(..)) | None => Ok(()),
    }
}
