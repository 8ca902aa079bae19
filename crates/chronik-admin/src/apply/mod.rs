//! Plans and applies the changes that give a cluster the declared topics, quotas, ACLs and users.
//!
//! The cluster validates every request before the first one takes effect. Users come last, so that a new user finds its
//! topics, quotas and ACLs in place. Resources that are not declared stay unchanged.

mod access;
mod declared;
mod requests;
mod topics;
mod users;

use std::collections::BTreeSet;
use std::time::Duration;

use chronik_client::{Client, Deadline};
use chronik_protocol::messages::CreateTopicsRequest;
use chronik_types::TimestampMs;
use serde::Serialize;

pub use declared::{Declared, DeclaredTopic, DeclaredUser, DeclaredValues, LineError, Located};
use requests::Request;

use crate::changes::timeout_ms;
use crate::configs::{Alteration, config_consequences};
use crate::error::AdminError;

/// The maximum number of resources per request.
const BATCH_ITEMS_MAX: usize = 100;
/// The maximum number of new partitions per request, unless one topic has more.
const BATCH_PARTITIONS_MAX: u64 = 1_000;

/// One change of a plan.
#[derive(Clone, Debug, Default, Serialize)]
pub struct PlannedChange {
    /// The line that declares the resource.
    pub line: usize,
    /// `create`, `update`, or `set` for a password that cannot be compared.
    pub action: &'static str,
    /// `topic`, `quota`, `acl` or `user`.
    pub kind: &'static str,
    /// The topic, entity, principal or user.
    pub name: String,
    /// The values that change.
    pub detail: String,
    /// Whether the cluster has confirmed the change.
    pub is_applied: bool,
    #[serde(skip)]
    new_partitions: u32,
    /// Words that a rejection may contain, each with the line that it refers to.
    #[serde(skip)]
    keywords: Vec<(String, usize)>,
}

impl PlannedChange {
    fn new(line: usize, action: &'static str, kind: &'static str, name: &str, detail: String) -> Self {
        Self { line, action, kind, name: name.to_owned(), detail, ..Self::default() }
    }

    fn with_keywords<T>(mut self, values: &DeclaredValues<T>) -> Self {
        self.keywords.extend(values.iter().map(|(key, value)| (key.clone(), value.line)));
        self
    }

    fn rejection(&self, reason: &str) -> LineError {
        let named = self.keywords.iter().filter(|(word, _)| reason.contains(word.as_str()));
        let line = named.max_by_key(|(word, _)| word.len()).map_or(self.line, |(_, line)| *line);
        LineError::new(line, format!("cannot {} {} {}: {reason}", self.action, self.kind, self.name))
    }
}

/// The reason that planning or applying stopped.
#[derive(Debug)]
pub enum ApplyError {
    /// The cluster rejects these lines.
    Rejected(Vec<LineError>),
    /// A request failed as a whole.
    Failed(AdminError),
}

impl From<AdminError> for ApplyError {
    fn from(error: AdminError) -> Self {
        Self::Failed(error)
    }
}

/// The changes that a cluster needs, grouped into requests.
#[derive(Default)]
pub struct ApplyPlan {
    batches: Vec<(Vec<PlannedChange>, Request)>,
    /// The declared configs of the existing topics that change.
    alterations: Vec<Alteration>,
    errors: Vec<LineError>,
    notes: Vec<String>,
    warnings: BTreeSet<String>,
    has_doubtful_deny: bool,
}

type Planner = fn(&mut ApplyPlan, &Client, &Declared, Duration) -> Result<(), AdminError>;

impl ApplyPlan {
    /// Compares the declared resources with the cluster's, and validates the changes. `timeout` applies to each request.
    pub fn new(
        client: &Client,
        declared: &Declared,
        now: TimestampMs,
        timeout: Duration,
    ) -> Result<Self, ApplyError> {
        // A Chronik node catches up with the metadata log before it validates topics, so the reads below see all earlier
        // changes.
        let deadline = Deadline::after(timeout);
        let barrier =
            CreateTopicsRequest { topics: Vec::new(), timeout_ms: timeout_ms(deadline), validate_only: true };
        client.any_once(&barrier, deadline).map_err(AdminError::from)?;
        let mut plan = Self::default();
        let sections: [(Option<usize>, Planner); 4] = [
            (declared.topics.values().map(|it| it.line).min(), topics::plan),
            (declared.quotas.values().map(|it| it.line).min(), access::plan_quotas),
            (declared.acls.values().copied().min(), access::plan_acls),
            (declared.users.values().map(|it| it.line).min(), users::plan),
        ];
        for (first_line, planner) in sections {
            // An empty section requires no permission.
            let Some(line) = first_line else { continue };
            match planner(&mut plan, client, declared, timeout) {
                Ok(()) => {}
                Err(error) if error.is_unavailable() => return Err(error.into()),
                Err(error) => plan.errors.push(LineError::new(line, error.to_string())),
            }
        }
        for (changes, request) in &plan.batches {
            let results = request.send(client, true, Deadline::after(timeout))?;
            for (change, result) in changes.iter().zip(results) {
                match result {
                    Ok(()) => {}
                    Err(rejection) if rejection.is_temporary() => {
                        let operation = format!("cannot validate {} {}", change.kind, change.name);
                        return Err(AdminError::Unavailable { operation, reason: rejection.reason }.into());
                    }
                    Err(rejection) => plan.errors.push(change.rejection(&rejection.reason)),
                }
            }
        }
        if !plan.errors.is_empty() {
            return Err(ApplyError::Rejected(plan.errors));
        }
        for batch in plan.alterations.chunks(BATCH_ITEMS_MAX) {
            plan.warnings.extend(config_consequences(client, batch, now, Deadline::after(timeout)));
        }
        Ok(plan)
    }

    /// Returns the changes in the order in which they are applied.
    pub fn changes(&self) -> impl Iterator<Item = &PlannedChange> {
        self.batches.iter().flat_map(|(changes, _)| changes)
    }

    /// Returns remarks on differences that the plan cannot detect or does not remove.
    pub fn notes(&self) -> &[String] {
        &self.notes
    }

    /// Returns whether a warning is about a new DENY, so that its principal may keep the access.
    pub const fn has_doubtful_deny(&self) -> bool {
        self.has_doubtful_deny
    }

    /// Returns the warnings about declarations that delete records, have no effect, or probably not the intended one.
    pub fn warnings(&self) -> impl Iterator<Item = &str> {
        self.warnings.iter().map(String::as_str)
    }

    /// Applies the changes, and stops after the first request that fails in any part.
    pub fn apply(&mut self, client: &Client, timeout: Duration) -> Result<(), ApplyError> {
        for (changes, request) in &mut self.batches {
            let results = request.send(client, false, Deadline::after(timeout))?;
            let mut errors = Vec::new();
            for (change, result) in changes.iter_mut().zip(results) {
                change.is_applied = result.is_ok();
                errors.extend(result.err().map(|rejection| change.rejection(&rejection.reason)));
            }
            if !errors.is_empty() {
                return Err(ApplyError::Rejected(errors));
            }
        }
        Ok(())
    }

    /// Appends changes of one kind, in requests of bounded size.
    fn add<T>(&mut self, steps: Vec<(PlannedChange, T)>, request: fn(Vec<T>) -> Request) {
        let mut steps = steps.into_iter().peekable();
        while steps.peek().is_some() {
            let (mut changes, mut items, mut partitions) = (Vec::<PlannedChange>::new(), Vec::new(), 0_u64);
            while let Some((change, item)) = steps.next_if(|(change, _)| {
                let fits = partitions + u64::from(change.new_partitions) <= BATCH_PARTITIONS_MAX;
                changes.is_empty() || fits && changes.len() < BATCH_ITEMS_MAX
            }) {
                partitions += u64::from(change.new_partitions);
                changes.push(change);
                items.push(item);
            }
            self.batches.push((changes, request(items)));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_are_bounded_by_resources_and_partitions() {
        let counts = [5_000, 600, 600].into_iter().chain([1; 250]);
        let steps =
            counts.map(|new_partitions| (PlannedChange { new_partitions, ..PlannedChange::default() }, ()));
        let mut plan = ApplyPlan::default();
        plan.add(steps.collect(), |_| Request::Topics(Vec::new()));
        let sizes: Vec<usize> = plan.batches.iter().map(|(changes, _)| changes.len()).collect();
        assert_eq!(sizes, [1, 1, 100, 100, 51]);
    }

    #[test]
    fn rejection_has_the_line_of_the_most_specific_key() {
        let keywords = vec![("local.retention.ms".to_owned(), 4), ("retention.ms".to_owned(), 5)];
        let change = PlannedChange { line: 2, keywords, ..PlannedChange::default() };
        let reasons = ["bad local.retention.ms", "bad retention.ms", "bad name"];
        assert_eq!(reasons.map(|reason| change.rejection(reason).line), [4, 5, 2]);
    }
}
