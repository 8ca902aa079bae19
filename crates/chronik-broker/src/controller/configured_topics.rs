//! Creates a topic with configs on the broker's own behalf, such as a dead-letter queue.

use std::sync::Arc;

use chronik_controller::{NewTopic, Placer};
use chronik_metadata::{CommandError, ProposeError};
use chronik_types::ErrorCode;

use super::Controller;

impl Controller {
    /// Creates a topic with the broker's default partition count and replication factor. `done` gets the error, if
    /// any. A topic that already exists is not an error.
    pub(crate) fn create_with_configs(
        self: &Arc<Self>,
        name: String,
        configs: &[(&str, &str)],
        done: impl FnOnce(Option<ErrorCode>) + Send + 'static,
    ) {
        let configs =
            configs.iter().map(|(name, value)| ((*name).to_owned(), Some((*value).to_owned()))).collect();
        let wanted =
            NewTopic { name, partition_count: -1, replication_factor: -1, configs, ..Default::default() };
        let controller = Arc::clone(self);
        self.cluster.with_fresh_image(move |image| {
            let Ok(image) = image else { return done(Some(ErrorCode::LeaderNotAvailable)) };
            let planned = match controller.plan_topic(&image, &mut Placer::new(&image), &wanted) {
                Ok(planned) => planned,
                Err(error) => {
                    return done(Some(error.code).filter(|code| *code != ErrorCode::TopicAlreadyExists));
                }
            };
            let proposed = move |outcome| match outcome {
                Ok(_) | Err(ProposeError::Refused { error: CommandError::TopicExists { .. }, .. }) => {
                    done(None);
                }
                Err(error) => {
                    tracing::warn!(topic = wanted.name, "cannot create a topic automatically: {error}");
                    done(Some(ErrorCode::LeaderNotAvailable));
                }
            };
            controller.propose_new_partitions(planned.commands, Box::new(proposed));
        });
    }
}
