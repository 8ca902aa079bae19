//! Creates or finds the topic of a run, and removes what the run has created.

use std::time::Duration;

use chronik_admin::{
    AdminError, Creation, Layout, add_partitions, coordinator, create_each_topic, delete_group,
    delete_topics, shell_quote,
};
use chronik_client::{Client, Deadline};
use chronik_types::{ErrorCode, TopicPartition};

use crate::plan::{Destination, Plan};
use crate::threads::thread_error;

/// The most partitions that one request creates. Kafka refuses a change of 10,000 metadata records.
const CREATED_AT_ONCE_MAX: usize = 5_000;
/// The least time for creating or deleting the topic, which may have thousands of partitions.
const CHANGE_TIMEOUT_MIN: Duration = Duration::from_secs(30);
const RETRY_BACKOFF: Duration = Duration::from_millis(500);
const REPLICAS_DEFAULT: usize = 3;
const MIN_ISR: &str = "min.insync.replicas";

/// The topic and the group of a run. The caller must [remove](Self::remove) it, also if [`Self::open`] fails.
#[derive(Clone, Debug)]
pub struct Topic {
    /// The topic's name.
    pub name: String,
    /// The group in which the consumers commit, if any.
    pub group: Option<String>,
    /// The number of partitions.
    pub partition_count: usize,
    /// The replication factor.
    pub replica_count: usize,
    /// The warnings about configs that have no effect.
    pub warnings: Vec<String>,
    /// Whether the run has created the topic, so that it must delete it.
    is_owned: bool,
    /// Whether the consumers may have committed.
    is_open: bool,
}

impl Topic {
    /// Chooses the names, and changes nothing. The group's name begins with the topic's, so that one prefixed ACL fits.
    pub fn new(destination: &Destination, has_group: bool) -> Result<Self, AdminError> {
        let suffix = format!("bench-{:012x}", getrandom::u64().map_err(thread_error)? >> 16);
        let (name, group) = match destination {
            Destination::Temporary { name: None, .. } => {
                (format!("chronik-{suffix}"), format!("chronik-{suffix}"))
            }
            Destination::Temporary { name: Some(name), .. } | Destination::Existing(name) => {
                (name.clone(), format!("{name}-{suffix}"))
            }
        };
        let group = has_group.then_some(group);
        Ok(Self {
            name,
            group,
            partition_count: 0,
            replica_count: 0,
            warnings: Vec::new(),
            is_owned: false,
            is_open: false,
        })
    }

    /// Checks that the nodes and the group's coordinator are reachable, and creates or describes the topic.
    pub fn open(
        &mut self,
        client: &Client,
        destination: &Destination,
        plan: &Plan,
    ) -> Result<(), AdminError> {
        let deadline = || Deadline::after(plan.timeout);
        for node in client.nodes() {
            let remedy = "a run begins only if every node that the cluster lists is reachable";
            client.open(node.id, deadline()).map_err(|error| with_remedy(&error.into(), remedy))?;
        }
        if let Some(group) = &self.group {
            coordinator(client, group, deadline())
                .map_err(|error| with_remedy(&error, "add --no-commit to run without a group"))?;
        }
        match destination {
            Destination::Temporary { name, partition_count, replica_count, configs } => {
                let default = client.nodes().len().clamp(1, REPLICAS_DEFAULT);
                self.replica_count = replica_count.map_or(default, |count| count.unsigned_abs().into());
                self.partition_count = *partition_count;
                self.create(client, configs.clone(), name.is_none(), plan.timeout.max(CHANGE_TIMEOUT_MIN))?;
            }
            Destination::Existing(name) => {
                let layout = Layout::fetch(client, [name], deadline())?;
                let topic = layout.topics.get(name.as_str()).filter(|topic| !topic.partitions.is_empty());
                let topic = topic.ok_or_else(|| AdminError::no_topic(name))?;
                (self.partition_count, self.replica_count) = (topic.partitions.len(), topic.replica_count());
            }
        }
        self.is_open = true;
        Ok(())
    }

    fn create(
        &mut self,
        client: &Client,
        mut configs: Vec<(String, Option<String>)>,
        is_random: bool,
        timeout: Duration,
    ) -> Result<(), AdminError> {
        if self.replica_count >= REPLICAS_DEFAULT && configs.iter().all(|(name, _)| name != MIN_ISR) {
            configs.push((MIN_ISR.to_owned(), Some("2".to_owned())));
        }
        // An empty value selects the cluster's default.
        configs.retain(|(_, value)| value.is_some());
        let mut count = self.partition_count.min(CREATED_AT_ONCE_MAX);
        let (names, replicas) = (std::slice::from_ref(&self.name), self.replica_count.try_into().ok());
        let was_absent = is_random
            || Layout::fetch(client, [&self.name], Deadline::after(timeout)).is_ok_and(|layout| {
                layout.topics.get(self.name.as_str()).is_none_or(|topic| topic.partitions.is_empty())
            });
        let created = create_each_topic(
            client,
            names,
            Some(wire_index(count)),
            replicas,
            &configs,
            false,
            Deadline::after(timeout),
        );
        self.adopt(created.map(|mut results| results.pop()), is_random, was_absent)?;
        while count < self.partition_count {
            count = self.partition_count.min(count + CREATED_AT_ONCE_MAX);
            add_partitions(client, &self.name, wire_index(count), false, Deadline::after(timeout))?;
        }
        Ok(())
    }

    /// Decides whether the topic is this run's. After a timeout or a resent request, only a random name proves that.
    fn adopt(
        &mut self,
        created: Result<Option<Creation>, AdminError>,
        is_random: bool,
        was_absent: bool,
    ) -> Result<(), AdminError> {
        let uncertain = match created {
            Ok(Some(Creation::Created(topic))) => {
                (self.is_owned, self.warnings) = (true, topic.warnings);
                return Ok(());
            }
            Ok(Some(Creation::Exists(..))) if is_random => {
                self.is_owned = true;
                return Ok(());
            }
            Ok(Some(Creation::Exists(name, _))) if !was_absent => {
                return Err(AdminError::Invalid(format!(
                    "topic {name} already exists, and nothing was written to it; choose another name, or add \
                     --use-existing to add the benchmark's records to it"
                )));
            }
            Ok(Some(Creation::Failed(_, error))) if !has_code(&error, ErrorCode::RequestTimedOut) => {
                return Err(error);
            }
            Ok(Some(Creation::Exists(_, error) | Creation::Failed(_, error))) | Err(error) => error,
            Ok(None) => AdminError::no_topic(&self.name),
        };
        // The cluster may also finish the creation after the deletion has found nothing.
        self.is_owned = is_random;
        let remedy = format!(
            "the request may have created the topic; if it remains and is unused, run 'chronik topic delete {}'",
            shell_quote(&self.name)
        );
        Err(with_remedy(&uncertain, &remedy))
    }

    /// Deletes the group, and the topic if the run has created it. Returns an error for each that remains.
    pub fn remove(&self, client: &Client, timeout: Duration) -> Vec<AdminError> {
        let timeout = timeout.max(CHANGE_TIMEOUT_MIN);
        let topic = self.is_owned.then(|| {
            let delete = |deadline| delete_topics(client, std::slice::from_ref(&self.name), deadline);
            let remedy = format!("the topic remains; run 'chronik topic delete {}'", shell_quote(&self.name));
            retry_deletion(delete, ErrorCode::UnknownTopicOrPartition, timeout)
                .map_err(|error| with_remedy(&error, &remedy))
        });
        // If the topic's deletion has timed out, the cluster gets only one more short attempt.
        let timeout = if matches!(topic, Some(Err(_))) { CHANGE_TIMEOUT_MIN / 10 } else { timeout };
        let group = self.group.as_deref().filter(|_| self.is_open).map(|group| {
            let delete = |deadline| delete_group(client, group, deadline);
            let remedy = format!("the group may remain; run 'chronik group delete {}'", shell_quote(group));
            retry_deletion(delete, ErrorCode::GroupIdNotFound, timeout)
                .map_err(|error| with_remedy(&error, &remedy))
        });
        [topic, group].into_iter().flatten().filter_map(Result::err).collect()
    }

    pub(crate) fn partition(&self, index: usize) -> TopicPartition {
        TopicPartition::new(self.name.as_str(), wire_index(index))
    }
}

pub(crate) fn wire_index(partition: usize) -> i32 {
    partition.try_into().unwrap_or(i32::MAX)
}

/// Repeats a deletion while the cluster is unavailable. The error `absent` counts as a success.
fn retry_deletion(
    delete: impl Fn(Deadline) -> Result<(), AdminError>,
    absent: ErrorCode,
    timeout: Duration,
) -> Result<(), AdminError> {
    let end = Deadline::after(timeout);
    let is_temporary = |error: &AdminError| {
        error.is_unavailable()
            || ErrorCode::ALL.iter().any(|code| code.is_retriable() && has_code(error, *code))
    };
    loop {
        // A deadline remembers the nodes that have failed, so each attempt needs its own.
        match delete(Deadline::after(end.remaining().unwrap_or_default())) {
            Err(error) if has_code(&error, absent) => return Ok(()),
            Err(error) if is_temporary(&error) && end.pause(RETRY_BACKOFF) => {}
            result => return result,
        }
    }
}

/// Returns whether the cluster has responded with this code, whose name ends the reason.
fn has_code(error: &AdminError, code: ErrorCode) -> bool {
    matches!(error, AdminError::Rejected { reason, .. } if reason.trim_end_matches(')').ends_with(code.name()))
}

fn with_remedy(error: &AdminError, remedy: &str) -> AdminError {
    let (operation, reason) = (error.to_string(), remedy.to_owned());
    if error.is_unavailable() {
        AdminError::Unavailable { operation, reason }
    } else {
        AdminError::Rejected { operation, reason }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns whether the run continues, whether it owns the topic, and whether its error names the deletion.
    fn adopt(created: Result<Creation, AdminError>, is_random: bool, was_absent: bool) -> [bool; 3] {
        let mut topic = Topic::new(&Destination::Existing("load".to_owned()), false).unwrap();
        let error = topic.adopt(created.map(Some), is_random, was_absent).err();
        [
            error.is_none(),
            topic.is_owned,
            error.is_some_and(|it| it.to_string().contains("topic delete load")),
        ]
    }

    fn error(code: ErrorCode) -> AdminError {
        AdminError::rejected("cannot create load".to_owned(), code.code(), None)
    }

    #[test]
    fn a_topic_from_a_resent_request_is_used_if_its_name_is_random_and_is_named_otherwise() {
        let exists = || Creation::Exists("load".to_owned(), error(ErrorCode::TopicAlreadyExists));
        assert_eq!(adopt(Ok(exists()), true, true), [true, true, false]);
        assert_eq!(adopt(Ok(exists()), false, true), [false, false, true]);
        assert_eq!(adopt(Ok(exists()), false, false), [false, false, false]);
    }

    #[test]
    fn a_topic_is_named_after_a_timeout_but_not_after_a_refusal() {
        let failed = |code| Creation::Failed("load".to_owned(), error(code));
        for is_random in [false, true] {
            let silence = AdminError::Client(chronik_client::ClientError::NodeAway(1));
            assert_eq!(adopt(Err(silence), is_random, true), [false, is_random, true]);
            assert_eq!(
                adopt(Ok(failed(ErrorCode::RequestTimedOut)), is_random, true),
                [false, is_random, true]
            );
            assert_eq!(adopt(Ok(failed(ErrorCode::PolicyViolation)), is_random, true), [false; 3]);
        }
    }
}
