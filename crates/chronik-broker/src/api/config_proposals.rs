//! Proposes planned config changes to the metadata log, with many resources per proposal. Otherwise a request for all
//! topics of a large cluster would exceed the limit on pending proposals.

use std::sync::Arc;

use chronik_controller::ApiError;
use chronik_metadata::{Command, CommandBatch, CommandError, ProposeError, SetConfig};
use chronik_types::ErrorCode;

use crate::broker::Broker;
use crate::config::{ConfigRequest, PlannedConfigs, is_condition};

use super::config_audit::ConfigAudit;
use super::outcomes::Outcomes;

/// A proposal accepts more resources until it reaches this size, which is a few thousand typical configs.
const PROPOSAL_BYTES: usize = 256 * 1024;
/// The size of a command without its strings.
const COMMAND_BYTES: usize = 64;
/// How often a change is planned at most if concurrent requests alter the same or related configs.
const PLANS_MAX: u32 = 10;

/// The requested change to one resource.
pub(super) struct ResourceChange {
    pub(super) kind: i8,
    pub(super) name: String,
    pub(super) wanted: ConfigRequest,
}

/// A requested change and the commands that implement it.
pub(super) struct PlannedChange {
    pub(super) requested: ResourceChange,
    pub(super) changes: Vec<SetConfig>,
}

/// The outcomes of a request's changes, in request order.
pub(super) type ChangeOutcomes = Outcomes<Result<(), ApiError>>;

/// Proposes all changes, and stores each outcome at the change's position.
pub(super) fn propose_all(
    broker: &Arc<Broker>,
    planned: Vec<PlannedChange>,
    outcomes: &ChangeOutcomes,
    audit: &Arc<ConfigAudit>,
) {
    let new_proposal =
        || Proposal { members: Vec::new(), outcomes: outcomes.clone(), audit: Arc::clone(audit) };
    let (mut proposal, mut bytes) = (new_proposal(), 0_usize);
    for (position, PlannedChange { requested, changes }) in planned.into_iter().enumerate() {
        let texts = changes.iter().map(|change| {
            let value = change.value.as_ref().map_or(0, String::len);
            COMMAND_BYTES.saturating_add(change.resource_name.len()).saturating_add(value)
        });
        bytes = bytes.saturating_add(texts.sum());
        proposal.members.push(Member { position, requested, changes, plan_count: 1 });
        if PROPOSAL_BYTES <= bytes {
            std::mem::replace(&mut proposal, new_proposal()).propose(broker);
            bytes = 0;
        }
    }
    proposal.propose(broker);
}

/// One resource in a proposal.
struct Member {
    position: usize,
    requested: ResourceChange,
    changes: Vec<SetConfig>,
    plan_count: u32,
}

/// Resources whose changes are applied atomically. If one is rejected, the others are proposed again without it.
struct Proposal {
    members: Vec<Member>,
    outcomes: ChangeOutcomes,
    audit: Arc<ConfigAudit>,
}

impl Proposal {
    fn propose(self, broker: &Arc<Broker>) {
        if self.members.is_empty() {
            return;
        }
        let changes = self.members.iter().flat_map(|member| &member.changes);
        let batch = CommandBatch::new(changes.cloned().map(Command::from).collect());
        let again = Arc::clone(broker);
        broker.cluster.metadata.propose(batch, Box::new(move |outcome| self.done(&again, outcome.err())));
    }

    fn done(mut self, broker: &Arc<Broker>, error: Option<ProposeError>) {
        match error {
            None => {
                for member in self.members {
                    for change in member.changes.iter().filter(|it| !is_condition(it)) {
                        self.audit.log_change(broker, change);
                    }
                    self.outcomes.set(member.position, Ok(()));
                }
            }
            Some(ProposeError::Refused { command_position, error }) => {
                let owner = self.owner_of(command_position);
                let has_changed = matches!(error, CommandError::ConfigChanged { .. });
                let rejection = if has_changed {
                    // The change may be valid, so the error must be retriable.
                    ApiError::new(
                        ErrorCode::RequestTimedOut,
                        "Other requests kept changing these configs; try again.",
                    )
                } else {
                    ApiError::from(&ProposeError::Refused { command_position, error })
                };
                // A concurrent request that changed one resource may have changed them all, so replan all of them now.
                for (at, mut member) in std::mem::take(&mut self.members).into_iter().enumerate() {
                    if at == owner {
                        if !has_changed || PLANS_MAX <= member.plan_count {
                            self.outcomes.set(member.position, Err(rejection.clone()));
                            continue;
                        }
                        member.plan_count += 1;
                    }
                    self.replan(broker, member);
                }
                self.propose(broker);
            }
            Some(error) => {
                for member in self.members {
                    self.outcomes.set(member.position, Err(ApiError::from(&error)));
                }
            }
        }
    }

    /// Returns the index of the member that a command of the batch belongs to.
    fn owner_of(&self, command_position: usize) -> usize {
        let mut end = 0_usize;
        let owner = self.members.iter().position(|member| {
            end = end.saturating_add(member.changes.len());
            command_position < end
        });
        owner.unwrap_or_default()
    }

    /// Plans a member again on the current image, which a concurrent request may have changed.
    fn replan(&mut self, broker: &Arc<Broker>, member: Member) {
        let ResourceChange { kind, name, wanted } = &member.requested;
        match broker.cluster.configs.plan_for_client(&broker.cluster.metadata.image(), *kind, name, wanted) {
            Ok(PlannedConfigs::Changes(changes)) if !changes.is_empty() => {
                self.members.push(Member { changes, ..member });
            }
            Ok(PlannedConfigs::Changes(_) | PlannedConfigs::LogLevels(_)) => {
                self.outcomes.set(member.position, Ok(()));
            }
            Err(error) => self.outcomes.set(member.position, Err(error)),
        }
    }
}
