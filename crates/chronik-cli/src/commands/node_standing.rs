//! `node demote` and `node reinstate`: move a node's leaderships away, and let them return.

use std::cell::RefCell;
use std::time::Duration;

use chronik_admin::{AdminError, Handover, MemberNode, alter_standing, counted, member_nodes};
use clap::Args;
use clap_complete::engine::ArgValueCompleter;
use serde::Serialize;

use super::node_list::table;
use crate::completion::nodes;
use crate::confirm::{Confirmation, Plan};
use crate::error::{CliError, Exit};
use crate::output::note;
use crate::session::Session;

/// The interval between progress polls.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Move a node's leaderships and the controller role to other nodes, until it is reinstated.
#[derive(Debug, Args)]
#[command(
    after_help = "The node keeps its replicas, and stays demoted across restarts. It still leads a partition if no \
     in-sync replica has a better standing; the command lists those. It waits for the other leaderships to move, and \
     fails if none moves for --timeout.\n\nExamples:\n  chronik node demote 3 --dry-run\n  chronik node demote 3 --yes"
)]
pub(crate) struct Demote {
    /// Demote the node with this id.
    #[arg(value_name = "NODE", add = ArgValueCompleter::new(nodes))]
    node: i32,
    #[command(flatten)]
    confirmation: Confirmation,
}

/// Let a demoted, unstable or degraded node lead again.
#[derive(Debug, Args)]
#[command(
    after_help = "Its leaderships return automatically. With auto.leader.rebalance.enable=false, run 'chronik leader \
     elect --all'. If a fault persists, the node becomes unstable or degraded again.\n\nExamples:\n  chronik node \
     reinstate 3 --yes"
)]
pub(crate) struct Reinstate {
    /// Reinstate the node with this id.
    #[arg(value_name = "NODE", add = ArgValueCompleter::new(nodes))]
    node: i32,
    #[command(flatten)]
    confirmation: Confirmation,
}

#[derive(Serialize)]
struct Demotion<'a> {
    /// The node before the change.
    #[serde(flatten)]
    node: MemberNode,
    /// As planned, except that `staying` is updated when the handover ends.
    #[serde(flatten)]
    handover: &'a RefCell<Handover>,
}

pub(crate) fn demote(session: &mut Session, arguments: &Demote) -> Result<Exit, CliError> {
    let node = arguments.node;
    let is_change = session.execute(|client, deadline| alter_standing(client, node, true, true, deadline))?;
    let planned = session.execute(|client, deadline| Handover::fetch(client, node, deadline))?;
    let staying = planned.describe_staying(node);
    for sentence in &staying {
        note(sentence);
    }
    // An unfinished handover is awaited again.
    if !is_change && planned.is_complete() {
        session.output.remark(&format!("node {node} is already demoted"))?;
        return Confirmation::nothing_to_do(session);
    }
    if !planned.is_complete() {
        note(&format!("node {node} hands over {}", describe_moving(&planned)));
    }
    let (Plan { changes, table, deletes }, handover) = (plan(session, node)?, &RefCell::new(planned));
    let changes = changes.into_iter().map(|node| Demotion { node, handover }).collect();
    arguments.confirmation.confirm_and_apply(session, &Plan { changes, table, deletes }, |session| {
        session.execute(|client, deadline| alter_standing(client, node, true, false, deadline))?;
        let ended = wait(session, node)?;
        for sentence in ended.describe_staying(node).iter().filter(|it| !staying.contains(it)) {
            note(sentence);
        }
        handover.borrow_mut().staying = ended.staying;
        Ok(())
    })
}

pub(crate) fn reinstate(session: &mut Session, arguments: &Reinstate) -> Result<Exit, CliError> {
    let node = arguments.node;
    if !session.execute(|client, deadline| alter_standing(client, node, false, true, deadline))? {
        session.output.remark(&format!("node {node} is not demoted, unstable or degraded"))?;
        return Confirmation::nothing_to_do(session);
    }
    let plan = plan(session, node)?;
    arguments.confirmation.confirm_and_apply(session, &plan, |session| {
        session.execute(|client, deadline| alter_standing(client, node, false, false, deadline)).map(drop)
    })
}

fn plan(session: &mut Session, node: i32) -> Result<Plan<MemberNode>, CliError> {
    let mut changes = session.execute(member_nodes)?;
    changes.retain(|member| member.node == node);
    Ok(Plan { table: table(&changes), changes, deletes: Vec::new() })
}

/// Waits until the handover is complete, or has stalled for `--timeout`.
fn wait(session: &mut Session, node: i32) -> Result<Handover, CliError> {
    let (mut fewest, mut stall) = (usize::MAX, session.deadline());
    loop {
        let handover = session.execute(|client, deadline| Handover::fetch(client, node, deadline))?;
        if handover.is_complete() {
            return Ok(handover);
        }
        if handover.moving_count < fewest {
            (fewest, stall) = (handover.moving_count, session.deadline());
        }
        if !stall.pause(POLL_INTERVAL) {
            let operation = format!("node {node} is demoted, but still has {}", describe_moving(&handover));
            let reason = "the handover has stalled, usually because the followers lag. The node keeps trying; \
                 check 'chronik status', and repeat this command to wait again";
            return Err(session.failure(AdminError::Unavailable { operation, reason: reason.to_owned() }));
        }
    }
}

fn describe_moving(handover: &Handover) -> String {
    let role = if handover.moves_controller { " and the controller role" } else { "" };
    format!("{}{role}", counted(handover.moving_count, "leadership"))
}
