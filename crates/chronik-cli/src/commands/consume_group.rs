//! `consume --group`: consumes as a group member, and commits the offsets of records once they are written out.

use std::collections::BTreeMap;
use std::time::Duration;

use chronik_admin::{AdminError, GroupMember, Heartbeat, HeldBack, Layout, Range, Reader, offsets_at};
use chronik_client::{Client, Deadline};
use chronik_types::TopicPartition;

use super::consume::{Arguments, Outage, Printer};
use super::consume_outcome::{check_held_back, check_idle, incomplete};
use super::position::Position;
use crate::error::{CliError, Exit};
use crate::interrupt::Interrupt;
use crate::output::note;
use crate::session::Session;

/// The interval between heartbeats, and between commits.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);
/// How long a member without partitions sleeps between checks.
const IDLE_WAIT: Duration = Duration::from_millis(100);

type Offsets = BTreeMap<TopicPartition, i64>;

pub(super) fn run(
    session: &mut Session,
    arguments: &Arguments,
    group: &str,
    printer: &mut Printer<'_>,
) -> Result<Exit, CliError> {
    let reset = match (arguments.from, session.target.defaults.offset_reset.as_deref()) {
        (Some(position), _) => position,
        (None, None | Some("earliest" | "smallest" | "beginning")) => Position::Start,
        (None, Some("latest" | "largest" | "end")) => Position::End,
        (None, Some(other)) => other
            .strip_prefix("by_duration:")
            .and_then(|it| super::position::parse(it).ok())
            .ok_or_else(|| {
                CliError::Usage(format!(
                    "auto.offset.reset={other} is not supported; choose a position with --from"
                ))
            })?,
    };
    session.announce_change()?;
    let client = session.connect()?;
    session.execute(|client, deadline| Layout::fetch(client, &arguments.topics, deadline))?;
    let interrupt = Interrupt::install()?;
    printer.left = arguments.count.unwrap_or(usize::MAX);
    let member = GroupMember::new(client.clone(), group, arguments.topics.clone(), session.timeout());
    let mut consumer =
        Consumer { client, member, arguments, reset, interrupt: &interrupt, committed: Offsets::new() };
    let result = consumer.run(session, printer);
    if let Err(error) = consumer.member.leave() {
        note(&format!("{error}; the group removes this member when its session times out"));
    }
    result?;
    interrupt.resume()?;
    printer.outcome()
}

struct Consumer<'a> {
    client: Client,
    member: GroupMember,
    arguments: &'a Arguments,
    /// Where partitions without a valid committed offset begin.
    reset: Position,
    interrupt: &'a Interrupt,
    committed: Offsets,
}

impl Consumer<'_> {
    /// Consumes one assignment after another. With `--follow`, it waits while the cluster is unavailable.
    fn run(&mut self, session: &mut Session, printer: &mut Printer<'_>) -> Result<(), CliError> {
        let mut outage = Outage::default();
        loop {
            let result = self.consume_assignment(session, printer);
            let result = if self.arguments.follow && !printer.is_done() {
                outage.tolerate(result)?
            } else {
                Some(result?)
            };
            if result == Some(Heartbeat::Stable) || self.interrupt.is_set() || printer.left == 0 {
                return Ok(());
            }
        }
    }

    /// Joins the group, and consumes until the group rebalances or the command is finished.
    fn consume_assignment(
        &mut self,
        session: &mut Session,
        printer: &mut Printer<'_>,
    ) -> Result<Heartbeat, CliError> {
        let joined = self.member.join(&|| self.interrupt.is_set());
        let Some(assigned) = joined.map_err(|error| session.failure(error))? else {
            return Ok(Heartbeat::Stable);
        };
        let names: Vec<String> = assigned.iter().map(ToString::to_string).collect();
        note(&format!(
            "assigned {}",
            if names.is_empty() { "no partitions".to_owned() } else { names.join(", ") }
        ));
        let opened = self.open(&assigned, session.deadline());
        let (mut reader, ends, mut held) = opened.map_err(|error| session.failure(error))?;
        if self.arguments.follow && !held.is_empty() {
            note(&format!("waiting: {held}"));
        }
        let (mut state, mut due) = (Heartbeat::Stable, Deadline::after(HEARTBEAT_INTERVAL));
        let is_at_end =
            |reader: &Reader| reader.positions().iter().all(|(id, next)| ends.get(id) <= Some(next));
        printer.restart_idle_timer();
        while state == Heartbeat::Stable
            && !self.interrupt.is_set()
            && !printer.is_done()
            && (self.arguments.follow || !is_at_end(&reader))
        {
            if assigned.is_empty() {
                Deadline::after(Duration::MAX).pause(IDLE_WAIT);
            }
            printer.poll(session, &mut reader)?;
            if due.remaining().is_none() {
                let beat = self.commit(&reader).and_then(|_| self.member.heartbeat());
                state = match beat {
                    // The coordinator is moving. Rejoining now would repeat the records since the last commit.
                    Err(error) if error.is_unavailable() && self.commit(&reader).is_ok() => Heartbeat::Stable,
                    beat => beat.map_err(|error| session.failure(error))?,
                };
                due = Deadline::after(HEARTBEAT_INTERVAL);
            }
        }
        if !self.commit(&reader).map_err(|error| session.failure(error))? {
            note(
                "the group rebalanced before the last commit, so the latest records will be delivered again",
            );
        }
        if state == Heartbeat::Stable && printer.left > 0 && !self.interrupt.is_set() {
            if !is_at_end(&reader) {
                return Err(incomplete(
                    "--timeout-ms passed before all records had arrived; raise it".to_owned(),
                ));
            }
            if self.arguments.follow {
                check_idle(session, &reader, self.arguments.isolation())?;
            } else {
                held.release(&reader.positions());
                check_held_back(&held)?;
            }
        }
        Ok(state)
    }

    /// Returns a reader at the committed offsets, the offsets up to which it can read now, and what lies beyond.
    fn open(
        &mut self,
        assigned: &[TopicPartition],
        deadline: Deadline,
    ) -> Result<(Reader, Offsets, HeldBack), AdminError> {
        self.committed = self.member.committed()?;
        if self.arguments.from.is_some() && assigned.iter().any(|id| self.committed.contains_key(id)) {
            note(
                "--from does not apply to partitions with a committed offset; to move it, use 'chronik group reset'",
            );
        }
        let layout = Layout::fetch(&self.client, &self.arguments.topics, deadline)?;
        let isolation = self.arguments.isolation();
        let resolved = self.reset.resolve_with(&self.client, &layout, assigned, isolation, deadline)?;
        let stable = offsets_at(&self.client, &layout, assigned.to_vec(), isolation.end(), deadline)?;
        let mut wanted = Vec::new();
        for (id, found) in resolved {
            let end = stable.get(&id).map_or(found.end, |stable| stable.offset);
            let from = match self.committed.get(&id) {
                Some(offset) if (found.start..=found.end).contains(offset) => *offset,
                committed => {
                    let from = found.clamped().min(end).max(found.start);
                    if let Some(offset) = committed {
                        note(&format!(
                            "the committed offset {offset} of {id} is out of range; starting at {from}"
                        ));
                    }
                    from
                }
            };
            wanted.push((id, Range { from, until: found.end }));
        }
        let wait = self.arguments.transaction_wait();
        let held = HeldBack::find(&self.client, &layout, &wanted, isolation, wait, deadline.limit())?;
        let ends = wanted.iter().map(|(id, range)| (id.clone(), held.readable(id, *range).until)).collect();
        let ranges = wanted.into_iter().map(|(id, range)| (id, Range { until: i64::MAX, ..range }));
        Ok((Reader::new(self.client.clone(), layout, ranges).with_isolation(isolation), ends, held))
    }

    /// Commits the positions that have changed. Returns false if the group rejected them because it has rebalanced.
    fn commit(&mut self, reader: &Reader) -> Result<bool, AdminError> {
        let mut positions = reader.positions();
        positions.retain(|id, next| self.committed.get(id) != Some(next));
        let is_committed = positions.is_empty() || self.member.commit(&positions)?;
        if is_committed {
            self.committed.append(&mut positions);
        }
        Ok(is_committed)
    }
}
