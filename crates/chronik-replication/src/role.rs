//! A replica's role in its partition, as one state machine (ADR 107).
//!
//! A role change needs IO, so it takes two calls. [`Role::plan`] says what an image requires. The broker prepares the
//! log, and [`Role::apply`] then changes the state, unless a removal came first. Other threads read a [`RoleView`], and
//! [`decide_write`] decides every write from it.

mod view;
mod write;

use chronik_types::{LeaderEpoch, NodeId, invariant};

use crate::Leader;

pub use view::{Phase, RoleView};
pub use write::{Confirmation, Lease, Verdict, WriteTerms, decide_write};

#[derive(Clone, Debug)]
enum State {
    Idle,
    Following { leader: NodeId, may_truncate: bool },
    Adopting,
    Leading { leader: Box<Leader>, is_mirror: bool },
    Deleted,
    Reassigned,
}

/// The role that an image gives a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Duty {
    /// This process is elected.
    Lead,
    /// Another broker is.
    Follow {
        /// That broker.
        leader: NodeId,
        /// Whether the replica is in neither the ISR nor the ELR, so that a truncation loses nothing committed.
        may_truncate: bool,
    },
    /// No broker is, or an earlier incarnation of this one.
    Wait,
}

/// What it takes to follow an image.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Plan {
    /// Nothing: the image is older than the role, or the replica is removed.
    Ignore,
    /// A change within the role, which does not touch the log.
    Update,
    /// A new role, for which the log is prepared under its append lock.
    Change,
}

/// An input of the state machine.
#[derive(Clone, Debug)]
pub enum RoleEvent {
    /// The replicas and the ISR of a new image.
    Assign {
        /// Whether the partition has other replicas.
        is_replicated: bool,
        /// Whether this incarnation is registered and in the ISR.
        is_in_sync: bool,
    },
    /// The log is ready for [`Duty::Lead`].
    Lead {
        /// The state of the new leader epoch.
        leader: Box<Leader>,
        /// Whether only a link may append.
        is_mirror: bool,
    },
    /// This process is elected in this epoch, but lacks uploaded records.
    Adopt(LeaderEpoch),
    /// The log is ready for [`Duty::Follow`].
    Follow {
        /// The leader's epoch.
        epoch: LeaderEpoch,
        /// The leader.
        leader: NodeId,
        /// As in the duty.
        may_truncate: bool,
    },
    /// The log is ready for [`Duty::Wait`] in this epoch.
    Wait(LeaderEpoch),
    /// The role matches the image.
    Complete,
    /// A role change could not get a lock in time. The image has this epoch.
    Postpone(LeaderEpoch),
    /// A disk error has prevented a role change. The image has this epoch.
    Fail(LeaderEpoch),
    /// Keeps appends queued, until a matching `Resume`.
    Pause,
    /// Ends one `Pause`.
    Resume,
    /// Makes all appends wait for their commit, until a matching `EndHandover`.
    BeginHandover,
    /// Ends one `BeginHandover`.
    EndHandover,
    /// Keeps appends queued permanently, because the topic is being deleted.
    Seal,
    /// The topic is deleted.
    Delete,
    /// This broker is no longer a replica.
    Reassign,
}

/// What an event means for the requests that wait for the partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use]
pub enum Transition {
    /// Nothing.
    None,
    /// Consumers may no longer read from this follower, and are woken.
    LeftIsr,
    /// The appends that wait for their commit in an earlier epoch fail.
    Elected,
    /// A role other than the leader's has begun. All waiting requests fail, and all fetches are woken.
    NotLeading,
}

/// The role of one replica, and what outlives a role.
#[derive(Clone, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "the flags are independent")]
pub struct Role {
    state: State,
    epoch: LeaderEpoch,
    is_replicated: bool,
    is_in_sync: bool,
    has_failed: bool,
    is_postponed: bool,
    is_sealed: bool,
    pause_count: u32,
    handover_count: u32,
}

impl Default for Role {
    fn default() -> Self {
        Self {
            state: State::Idle,
            epoch: LeaderEpoch::NONE,
            is_replicated: false,
            is_in_sync: false,
            has_failed: false,
            is_postponed: false,
            is_sealed: false,
            pause_count: 0,
            handover_count: 0,
        }
    }
}

impl Role {
    /// The leader's state, if this replica leads.
    pub fn leader(&mut self) -> Option<&mut Leader> {
        if let State::Leading { leader, .. } = &mut self.state { Some(leader) } else { None }
    }

    /// Whether this replica follows `leader` in this epoch.
    pub fn follows(&self, leader: NodeId, epoch: LeaderEpoch) -> bool {
        matches!(self.state, State::Following { leader: known, .. } if known == leader) && self.epoch == epoch
    }

    /// What other threads need to know.
    pub fn view(&self) -> RoleView {
        let phase = match self.state {
            State::Idle => Phase::Idle,
            State::Following { may_truncate, .. } => Phase::Following { may_truncate },
            State::Adopting => Phase::Adopting,
            State::Leading { is_mirror, .. } => Phase::Leading { is_mirror },
            State::Deleted => Phase::Deleted,
            State::Reassigned => Phase::Reassigned,
        };
        RoleView {
            epoch: self.epoch,
            phase,
            is_replicated: self.is_replicated,
            is_in_sync: self.is_in_sync,
            has_failed: self.has_failed,
            is_postponed: self.is_postponed,
            is_paused: self.is_sealed || 0 < self.pause_count,
            is_handing_over: 0 < self.handover_count,
        }
    }

    /// Decides how to get to the duty that an image assigns in `epoch`.
    pub fn plan(&self, epoch: LeaderEpoch, duty: Duty) -> Plan {
        match duty {
            _ if !self.accepts(epoch) => Plan::Ignore,
            Duty::Lead if self.view().leads_in(epoch) => Plan::Update,
            Duty::Follow { leader, .. } if self.follows(leader, epoch) => Plan::Update,
            Duty::Lead | Duty::Follow { .. } | Duty::Wait => Plan::Change,
        }
    }

    /// Applies an event. A role for an older epoch, or for a removed replica, is ignored.
    pub fn apply(&mut self, event: RoleEvent) -> Transition {
        let old = self.view();
        let (transition, new) = (self.step(event), self.view());
        let is_onward = old.epoch <= new.epoch && (new.is_removed() || !old.is_removed());
        invariant!("ROLE-1", is_onward, "{old:?} becomes {new:?}");
        let fails_appends = matches!(transition, Transition::Elected | Transition::NotLeading);
        invariant!(
            "ROLE-2",
            fails_appends || !old.is_leading() || new.leads_in(old.epoch),
            "{old:?} becomes {new:?}"
        );
        transition
    }

    fn step(&mut self, event: RoleEvent) -> Transition {
        match event {
            RoleEvent::Assign { is_replicated, is_in_sync } => {
                self.is_replicated = is_replicated;
                if std::mem::replace(&mut self.is_in_sync, is_in_sync) && !is_in_sync {
                    return Transition::LeftIsr;
                }
            }
            RoleEvent::Lead { leader, is_mirror } => {
                return self.begin(leader.leader_epoch(), State::Leading { leader, is_mirror });
            }
            RoleEvent::Adopt(epoch) => return self.begin(epoch, State::Adopting),
            RoleEvent::Follow { epoch, leader, may_truncate } if self.follows(leader, epoch) => {
                self.state = State::Following { leader, may_truncate };
            }
            RoleEvent::Follow { epoch, leader, may_truncate } => {
                return self.begin(epoch, State::Following { leader, may_truncate });
            }
            RoleEvent::Wait(epoch) => return self.begin(epoch, State::Idle),
            RoleEvent::Complete => (self.has_failed, self.is_postponed) = (false, false),
            RoleEvent::Postpone(epoch) => {
                self.is_postponed = true;
                return self.resign_before(epoch);
            }
            RoleEvent::Fail(epoch) => {
                (self.has_failed, self.is_postponed) = (true, false);
                return self.resign_before(epoch);
            }
            RoleEvent::Pause => self.pause_count = self.pause_count.saturating_add(1),
            RoleEvent::Resume => self.pause_count = self.pause_count.saturating_sub(1),
            RoleEvent::BeginHandover => self.handover_count = self.handover_count.saturating_add(1),
            RoleEvent::EndHandover => self.handover_count = self.handover_count.saturating_sub(1),
            RoleEvent::Seal => self.is_sealed = true,
            RoleEvent::Delete => return self.begin(self.epoch, State::Deleted),
            RoleEvent::Reassign => {
                self.state = State::Reassigned;
                return Transition::NotLeading;
            }
        }
        Transition::None
    }

    fn accepts(&self, epoch: LeaderEpoch) -> bool {
        self.epoch <= epoch && !self.view().is_removed()
    }

    fn begin(&mut self, epoch: LeaderEpoch, state: State) -> Transition {
        if !self.accepts(epoch) {
            return Transition::None;
        }
        (self.epoch, self.state) = (epoch, state);
        if self.view().is_leading() { Transition::Elected } else { Transition::NotLeading }
    }

    /// Stops leading an epoch that has ended, although the log is not prepared for the next role.
    fn resign_before(&mut self, epoch: LeaderEpoch) -> Transition {
        let has_ended = self.view().is_leading() && self.epoch < epoch;
        if has_ended { self.begin(self.epoch, State::Idle) } else { Transition::None }
    }
}

#[cfg(test)]
mod tests;
