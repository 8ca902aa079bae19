//! Creates the applications' topics. During the faults, it adds partitions, and deletes topics to create them again.

use chronik_protocol::messages::create_partitions_request::CreatePartitionsTopic;
use chronik_protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use chronik_protocol::messages::delete_topics_request::DeleteTopicState;
use chronik_protocol::messages::{
    CreatePartitionsRequest, CreatePartitionsResponse, CreateTopicsRequest, CreateTopicsResponse,
    DeleteTopicsRequest, DeleteTopicsResponse,
};
use chronik_types::TopicId;

use super::{Application, Phase, TOPICS};

const TIMEOUT_MS: i32 = 1_000;
const PARTITIONS_MAX: i32 = 3;

pub(super) async fn run(mut app: Application) {
    while app.phase() != Phase::End {
        app.pause(400).await;
        if app.refresh().await.is_none() {
            continue;
        }
        let chosen = TOPICS[app.rng.index(TOPICS.len())];
        let name = TOPICS.into_iter().find(|name| !app.topics.contains_key(name)).unwrap_or(chosen);
        match app.topics.get(name).and_then(|topic| i32::try_from(topic.partitions.len()).ok()) {
            None => create(&app, name).await,
            Some(count) if count < PARTITIONS_MAX && app.disrupts(15) => grow(&app, name, count + 1).await,
            // The other topic keeps its offsets.
            Some(_) if name == TOPICS[0] && app.disrupts(15) => delete(&app, name).await,
            Some(_) => {}
        }
    }
}

async fn create(app: &Application, name: &str) {
    let policy = CreatableTopicConfig { name: "cleanup.policy".to_owned(), value: Some("delete".to_owned()) };
    let topic = CreatableTopic {
        name: name.to_owned(),
        num_partitions: 1,
        replication_factor: -1,
        configs: vec![policy],
        ..Default::default()
    };
    let request = CreateTopicsRequest { topics: vec![topic], timeout_ms: TIMEOUT_MS, ..Default::default() };
    app.port.trace(format!("creating {name}"));
    app.port.call::<CreateTopicsResponse>(None, 7, request).await;
}

async fn grow(app: &Application, name: &str, count: i32) {
    let topic = CreatePartitionsTopic { name: name.to_owned(), count, assignments: None };
    let request =
        CreatePartitionsRequest { topics: vec![topic], timeout_ms: TIMEOUT_MS, ..Default::default() };
    app.port.trace(format!("growing {name} to {count} partitions"));
    app.port.call::<CreatePartitionsResponse>(None, 3, request).await;
}

async fn delete(app: &Application, name: &'static str) {
    let topic = DeleteTopicState { name: Some(name.to_owned()), topic_id: TopicId::ZERO };
    let request = DeleteTopicsRequest { topics: vec![topic], timeout_ms: TIMEOUT_MS, ..Default::default() };
    app.progress.borrow_mut().deleted.insert(name);
    app.port.trace(format!("deleting {name}"));
    app.port.then(move |context| context.checkers.deletion_requested(name));
    app.port.call::<DeleteTopicsResponse>(None, 6, request).await;
}
