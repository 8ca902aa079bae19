//! What an operator has to do after a restore. The restore logs it, and `chronik remote inspect` prints it.

use chronik_metadata::CONSISTENT_RESTORE_FORMAT;

use super::{Source, retention};

const EXACTLY_ONCE: &str = "the cluster used transactions, and this checkpoint is not that of a complete flush: topics \
    and offsets return from different moments, so exactly-once applications would process input twice; before they \
    start, delete their state and reset their groups to the start of their input (for Kafka Streams: \
    kafka-streams-application-reset.sh, and the state directories)";
const SCHEMAS: &str = "an earlier release wrote this checkpoint, so _schemas may lack the schemas of the latest records; \
    register them under their old ids before producers start";
const RETENTION: &str = "this checkpoint does not have the old nodes' retention settings, so the restored cluster keeps \
    records and offsets without a limit, unless a topic or a dynamic config sets one; give the nodes the right \
    settings, and remove the restore's cluster-wide configs with 'chronik config unset'";

impl Source {
    /// The ways in which the restored cluster needs attention, each with its remedy.
    pub fn warnings(&self) -> Vec<&'static str> {
        let old = &self.newest.image;
        let may_lag = |topic| !self.newest.info.is_complete && old.topic(topic).is_some();
        let all = [
            (EXACTLY_ONCE, may_lag("__transaction_state")),
            (SCHEMAS, may_lag("_schemas") && old.format_version() < CONSISTENT_RESTORE_FORMAT),
            (RETENTION, !retention::is_recorded(old)),
        ];
        all.into_iter().filter_map(|(text, applies)| applies.then_some(text)).collect()
    }
}
