//! The `sticky` assignor of streams groups.
//!
//! Members get equal numbers of active tasks, give or take one. Within that rule a task stays with its member, or else
//! goes to a member that has its state. The standbys of a stateful task are each in another process. They stay too,
//! unless a move evens out the members' total numbers of tasks.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::group::streams::member::{Role, Task, Tasks};

/// Kafka's name for this assignor.
pub(crate) const NAME: &str = "sticky";
/// The maximum number of passes that move standbys. Most groups need two.
const BALANCING_ROUNDS_MAX: usize = 16;

/// The tasks of one subtopology.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TaskSet {
    pub(crate) count: i32,
    pub(crate) is_stateful: bool,
}

impl TaskSet {
    pub(crate) fn len(self) -> usize {
        usize::try_from(self.count).unwrap_or(0)
    }
}

/// A member, as the assignor sees it.
pub(crate) struct Worker<'a> {
    pub(crate) process_id: &'a str,
    /// Its previous target.
    pub(crate) target: &'a Tasks,
    /// How much state it has reported for each task.
    pub(crate) offsets: &'a BTreeMap<Task, i64>,
}

/// One task. Members are positions in the list of workers.
struct Slot {
    task: Task,
    is_stateful: bool,
    /// The members that have its state, best first: by previous role, and then by reported offset.
    candidates: Vec<(Claim, Reverse<i64>, usize)>,
    active: Option<usize>,
    standbys: Vec<usize>,
}

/// Why a member is a candidate for a task.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Claim {
    Active,
    Standby,
    Reported,
}

/// Returns the target of each worker, in order.
pub(crate) fn assign(
    workers: &[Worker<'_>],
    subtopologies: &BTreeMap<Arc<str>, TaskSet>,
    standby_replicas: usize,
) -> Vec<Tasks> {
    if workers.is_empty() {
        return Vec::new();
    }
    let mut slots = slots(workers, subtopologies);
    let mut loads = Loads::new(workers);
    assign_active(&mut slots, &mut loads);
    let replicas = standby_replicas.min(loads.members_by_load.len() - 1);
    assign_standbys(&mut slots, &mut loads, replicas);
    let mut targets = vec![Tasks::new(); workers.len()];
    for slot in slots {
        let standbys = slot.standbys.iter().map(|member| (*member, Role::Standby));
        for (member, role) in standbys.chain(slot.active.map(|member| (member, Role::Active))) {
            targets[member].insert(slot.task.clone(), role);
        }
    }
    targets
}

/// All tasks, sorted, with their candidates.
fn slots(workers: &[Worker<'_>], subtopologies: &BTreeMap<Arc<str>, TaskSet>) -> Vec<Slot> {
    let mut slots = Vec::new();
    for (id, set) in subtopologies {
        slots.extend((0..set.count).map(|partition| Slot {
            task: (Arc::clone(id), partition),
            is_stateful: set.is_stateful,
            candidates: Vec::new(),
            active: None,
            standbys: Vec::new(),
        }));
    }
    for (member, worker) in workers.iter().enumerate() {
        let claim = |role: &Role| if *role == Role::Active { Claim::Active } else { Claim::Standby };
        let reported = worker.offsets.keys().filter(|task| !worker.target.contains_key(*task));
        let assigned = worker.target.iter().map(|(task, role)| (task, claim(role)));
        for (task, claim) in assigned.chain(reported.map(|task| (task, Claim::Reported))) {
            if let Ok(at) = slots.binary_search_by(|slot| slot.task.cmp(task)) {
                let offset = worker.offsets.get(task).copied().unwrap_or(0);
                slots[at].candidates.push((claim, Reverse(offset), member));
            }
        }
    }
    for slot in &mut slots {
        slot.candidates.sort_unstable();
    }
    slots
}

fn assign_active(slots: &mut [Slot], loads: &mut Loads) {
    let member_count = loads.counts.len();
    // Every member gets `share` tasks, and `extra_count` members get one more.
    let (share, mut extra_count) = (slots.len() / member_count, slots.len() % member_count);
    // In this order, a member that has too many tasks loses some of each subtopology.
    let mut by_partition: Vec<&mut Slot> = slots.iter_mut().collect();
    by_partition.sort_by_key(|slot| slot.task.1);
    for wanted in [Claim::Active, Claim::Standby, Claim::Reported] {
        for slot in by_partition.iter_mut().filter(|slot| slot.active.is_none()) {
            let mut candidates = slot.candidates.iter().filter(|it| it.0 == wanted).map(|it| it.2);
            slot.active = candidates.find(|member| loads.counts[*member] < share + extra_count.min(1));
            if let Some(member) = slot.active {
                extra_count -= usize::from(loads.counts[member] == share);
                loads.add(member);
            }
        }
    }
    // In this order, the tasks of each subtopology are spread over the members.
    for slot in slots.iter_mut().filter(|slot| slot.active.is_none()) {
        slot.active = loads.least_loaded(|_| true);
        if let Some(member) = slot.active {
            loads.add(member);
        }
    }
}

fn assign_standbys(slots: &mut [Slot], loads: &mut Loads, replicas: usize) {
    let mut stateful: Vec<&mut Slot> = slots.iter_mut().filter(|slot| slot.is_stateful).collect();
    for slot in &mut stateful {
        for (.., member) in std::mem::take(&mut slot.candidates) {
            if slot.standbys.len() < replicas && !loads.is_in_process(slot, loads.processes[member]) {
                slot.standbys.push(member);
                loads.add(member);
            }
        }
    }
    for slot in &mut stateful {
        while slot.standbys.len() < replicas
            && let Some(member) = loads.least_loaded(|process| !loads.is_in_process(slot, process))
        {
            slot.standbys.push(member);
            loads.add(member);
        }
    }
    for _ in 0..BALANCING_ROUNDS_MAX {
        let move_count: usize = stateful.iter_mut().map(|slot| balance_standbys(slot, loads)).sum();
        if move_count == 0 {
            break;
        }
    }
}

/// Moves each standby of a task to a member that has at least two tasks fewer. Returns the number of moves.
fn balance_standbys(slot: &mut Slot, loads: &mut Loads) -> usize {
    let mut move_count = 0;
    for at in 0..slot.standbys.len() {
        let from = slot.standbys[at];
        let is_eligible = |process| process == loads.processes[from] || !loads.is_in_process(slot, process);
        if let Some(to) =
            loads.least_loaded(is_eligible).filter(|to| loads.counts[*to] + 1 < loads.counts[from])
        {
            loads.set(from, loads.counts[from] - 1);
            loads.add(to);
            slot.standbys[at] = to;
            move_count += 1;
        }
    }
    move_count
}

/// A member's task count, its position in its process, and the member. Among equal counts, the position spreads tasks
/// over the processes.
type Load = (usize, usize, usize);

/// The task counts of the members, ordered for finding the lowest.
struct Loads {
    counts: Vec<usize>,
    /// The process of each member, and its position in that process.
    processes: Vec<usize>,
    positions: Vec<usize>,
    /// The members of each process.
    members_by_load: Vec<BTreeSet<Load>>,
    /// The first of those in each process.
    lowest: BTreeSet<Load>,
}

impl Loads {
    fn new(workers: &[Worker<'_>]) -> Self {
        let (mut processes, mut positions, mut numbers) = (Vec::new(), Vec::new(), BTreeMap::new());
        let mut members_by_load: Vec<BTreeSet<Load>> = Vec::new();
        for (member, worker) in workers.iter().enumerate() {
            let process = *numbers.entry(worker.process_id).or_insert_with(|| {
                members_by_load.push(BTreeSet::new());
                members_by_load.len() - 1
            });
            let position = members_by_load[process].len();
            members_by_load[process].insert((0, position, member));
            processes.push(process);
            positions.push(position);
        }
        let lowest = members_by_load.iter().filter_map(|members| members.first().copied()).collect();
        Self { counts: vec![0; workers.len()], processes, positions, members_by_load, lowest }
    }

    fn add(&mut self, member: usize) {
        self.set(member, self.counts[member] + 1);
    }

    fn set(&mut self, member: usize, count: usize) {
        let (members, position) = (&mut self.members_by_load[self.processes[member]], self.positions[member]);
        if let Some(first) = members.first() {
            self.lowest.remove(first);
        }
        members.remove(&(std::mem::replace(&mut self.counts[member], count), position, member));
        members.insert((count, position, member));
        self.lowest.extend(members.first());
    }

    /// The member with the fewest tasks in any eligible process.
    fn least_loaded(&self, is_eligible: impl Fn(usize) -> bool) -> Option<usize> {
        self.lowest.iter().map(|(.., member)| *member).find(|member| is_eligible(self.processes[*member]))
    }

    fn is_in_process(&self, slot: &Slot, process: usize) -> bool {
        slot.active.iter().chain(&slot.standbys).any(|member| self.processes[*member] == process)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    type Subtopologies = BTreeMap<Arc<str>, TaskSet>;

    fn subtopologies(sets: &[(i32, bool)]) -> Subtopologies {
        let sets = sets.iter().map(|&(count, is_stateful)| TaskSet { count, is_stateful });
        sets.enumerate().map(|(id, set)| (id.to_string().into(), set)).collect()
    }

    /// Each letter of `processes` is the process of one member. Members without a previous target are new.
    fn run(processes: &str, before: &[Tasks], sets: &Subtopologies, replicas: usize) -> Vec<Tasks> {
        let (target, offsets) = (Tasks::new(), BTreeMap::new());
        let worker = |at: usize| Worker {
            process_id: &processes[at..=at],
            target: before.get(at).unwrap_or(&target),
            offsets: &offsets,
        };
        assign(&(0..processes.len()).map(worker).collect::<Vec<_>>(), sets, replicas)
    }

    fn active(tasks: &Tasks) -> BTreeSet<&Task> {
        tasks.iter().filter(|(_, role)| **role == Role::Active).map(|(task, _)| task).collect()
    }

    fn assert_valid(processes: &str, targets: &[Tasks], sets: &Subtopologies, replicas: usize) {
        let processes = processes.as_bytes();
        let replicas = replicas.min(processes.iter().collect::<BTreeSet<_>>().len() - 1);
        let mut copy_count = 0;
        for (id, set) in sets {
            for task in (0..set.count).map(|partition| (Arc::clone(id), partition)) {
                let holders: Vec<_> =
                    (0..targets.len()).filter(|at| targets[*at].contains_key(&task)).collect();
                let used: BTreeSet<_> = holders.iter().map(|at| processes[*at]).collect();
                let copies = if set.is_stateful { 1 + replicas } else { 1 };
                assert_eq!((holders.len(), used.len()), (copies, copies), "{task:?}");
                let standbys: Vec<_> =
                    holders.iter().filter(|at| targets[**at][&task] == Role::Standby).collect();
                assert_eq!(standbys.len(), copies - 1, "{task:?}");
                for from in standbys {
                    let may_take =
                        |to: &usize| processes[*to] == processes[*from] || !used.contains(&processes[*to]);
                    let lowest =
                        (0..targets.len()).filter(may_take).map(|to| targets[to].len()).min().unwrap();
                    assert!(targets[*from].len() <= lowest + 1, "the standby of {task:?} should move");
                }
                copy_count += copies;
            }
        }
        assert_eq!(targets.iter().map(Tasks::len).sum::<usize>(), copy_count);
        let counts: Vec<_> = targets.iter().map(|tasks| active(tasks).len()).collect();
        assert!(counts.iter().max().unwrap() - counts.iter().min().unwrap() <= 1, "{counts:?}");
    }

    proptest! {
        #[test]
        fn any_change_gives_a_valid_and_stable_assignment_with_the_fewest_moves(
            steps in prop::collection::vec(
                ("[a-e]{1,9}", prop::collection::vec((1..9, any::<bool>()), 0..4), 0..4_usize),
                1..4,
            ),
        ) {
            let mut before = Vec::new();
            for (processes, sets, replicas) in steps {
                let sets = subtopologies(&sets);
                let targets = run(&processes, &before, &sets, replicas);
                assert_valid(&processes, &targets, &sets, replicas);
                assert_eq!(run(&processes, &targets, &sets, replicas), targets);

                let exists = |task: &&&Task| sets.get(&task.0).is_some_and(|set| task.1 < set.count);
                let pairs = || before.iter().map(active).zip(&targets);
                let had: Vec<_> = pairs().map(|(old, _)| old.iter().filter(exists).count()).collect();
                let kept: usize = pairs().map(|(old, new)| old.intersection(&active(new)).count()).sum();
                let task_count: usize = sets.values().map(|set| set.len()).sum();
                let (share, extra_count) = (task_count / targets.len(), task_count % targets.len());
                let above_share = had.iter().filter(|count| share < **count).count();
                let most = had.iter().map(|count| share.min(*count)).sum::<usize>() + above_share.min(extra_count);
                assert_eq!(kept, most);
                before = targets;
            }
        }
    }

    #[test]
    fn tasks_of_a_lost_member_go_to_their_standbys() {
        let sets = subtopologies(&[(3, true)]);
        let before = run("abc", &[], &sets, 1);
        let after = run("ab", &before, &sets, 1);
        assert!(
            after.iter().zip(&before).all(|(new, old)| active(new).iter().all(|it| old.contains_key(it)))
        );
    }

    #[test]
    fn task_goes_to_the_member_that_reports_more_state() {
        let (task, target): (Task, _) = (("0".into(), 0), Tasks::new());
        let offsets = [5, 900, 70].map(|offset| BTreeMap::from([(task.clone(), offset)]));
        let workers = offsets.each_ref().map(|offsets| Worker { process_id: "a", target: &target, offsets });
        let targets = assign(&workers, &subtopologies(&[(1, true)]), 0);
        assert_eq!(targets.iter().map(Tasks::len).collect::<Vec<_>>(), [0, 1, 0]);
    }

    #[test]
    fn few_tasks_are_spread_over_the_processes() {
        let targets = run("aaabbb", &[], &subtopologies(&[(2, false)]), 0);
        assert_eq!(targets.iter().map(Tasks::len).collect::<Vec<_>>(), [1, 0, 0, 1, 0, 0]);
    }

    #[test]
    fn each_subtopology_is_spread_over_the_members() {
        let sets = subtopologies(&[(4, false), (4, false)]);
        for before in [Vec::new(), run("a", &[], &sets, 0)] {
            let targets = run("ab", &before, &sets, 0);
            assert!(targets.iter().all(|tasks| tasks.keys().filter(|task| &*task.0 == "0").count() == 2));
        }
    }
}
