//! The remedies of `docs/troubleshooting.md`, which the operator applies once the faults have ended.

use chronik_remote::checkpoint::CheckpointId;
use chronik_remote::evidence::Doubt;
use chronik_remote::hold::Hold;

use super::Mistake;
use super::mistakes::Stage;
use crate::cluster::checkers::Rule;
use crate::cluster::node::Node;
use crate::cluster::planted_bugs::PlantedBug;
use crate::cluster::world::World;

/// How long the operator waits for the occasion of a mistake that the faults have prevented.
const OCCASION_MS_MAX: u64 = 12_000;
/// How long a hold lasts before the operator acts on it. Every node examines the bucket meanwhile.
const HOLD_MS: u64 = 1_200;

impl World {
    /// Lets the mistake run its course, and then repairs what it has left.
    pub(super) fn correct_mistake(&mut self) {
        let Some(mistake) = self.operator_plan().mistake.filter(|it| *it != Mistake::GivenUp) else { return };
        if mistake.is_in_restore() && !self.operator.mistake.is_made() {
            return;
        }
        self.run_while(OCCASION_MS_MAX, |world| (!world.operator.mistake.is_made()).then(String::new));
        if !self.operator.mistake.is_made() {
            self.plan.remote.iter_mut().for_each(|remote| remote.operator.mistake = None);
            return;
        }
        self.run_while(OCCASION_MS_MAX, |world| {
            (world.operator.mistake.stage != Stage::Reverted).then(String::new)
        });
        self.recover_objects();
    }

    /// Loses an object that no client will read again, if that is the mistake, and gives its records up.
    pub(in crate::cluster) fn give_up_object(&mut self) {
        if self.operator_plan().mistake == Some(Mistake::GivenUp)
            && self.checkers.is_ok()
            && self.try_mistake(Mistake::GivenUp).is_some()
        {
            self.note_mistake(Mistake::GivenUp);
            self.recover_objects();
        }
    }

    /// Applies remedies until all nodes trust the bucket, and it has every object of the heads.
    pub(super) fn recover_objects(&mut self) {
        if let Some(mistake) = self.operator_plan().mistake.filter(|_| self.operator.mistake.is_made())
            && let Err(text) = self.retry(|world| world.apply_remedy(mistake))
        {
            self.checkers.report(Rule::Remedies, format!("after {mistake:?} and its remedies, {text}"));
        }
    }

    fn holds(&self) -> impl Iterator<Item = (&Node, Hold)> {
        self.nodes.iter().filter_map(|node| Some((node, node.serving()?.broker.remote.stats()?.hold?)))
    }

    /// Describes a node that does not trust the bucket.
    pub(in crate::cluster) fn any_hold(&self) -> Option<String> {
        self.holds().next().map(|(node, hold)| format!("node {} has the hold {hold:?}", node.id))
    }

    /// Whether a node asks for a reclaim, and the mistake explains that.
    fn needs_reclaim(&self, mistake: Mistake) -> bool {
        let noted = self.checkers.newest_image().and_then(|image| CheckpointId::last_noted(&image));
        let lacks_noted = noted.is_some_and(|id| !self.bucket.store.objects().contains_key(&id.key()));
        self.holds().any(|(_, hold)| match (mistake, hold) {
            (
                Mistake::CurrentClone | Mistake::OutdatedClone,
                Hold::Doubt(Doubt::Forked | Doubt::TakenOver(_)),
            )
            | (Mistake::Emptied, Hold::Doubt(Doubt::Unrecognized)) => true,
            (
                Mistake::Unmounted | Mistake::OlderCopyMounted | Mistake::RolledBack,
                Hold::Doubt(Doubt::Outdated),
            ) => lacks_noted,
            _ => false,
        })
    }

    /// Takes the next step. Returns what was still wrong.
    fn apply_remedy(&mut self, mistake: Mistake) -> Result<(), String> {
        if let Some(node) =
            self.nodes.iter().find(|node| node.serving().is_none() && !node.membership.is_gone())
        {
            return Err(format!("node {} is not serving", node.id));
        }
        if let Some(hold) = self.run_while(HOLD_MS, Self::any_hold) {
            if self.needs_reclaim(mistake) && self.bug != Some(PlantedBug::IgnoreReclaims) {
                self.reclaim();
            }
            return Err(hold);
        }
        if mistake.is_of_one_node() {
            return Ok(());
        } else if !self.flush() {
            return Err("a flush writes no checkpoint".to_owned());
        }
        let mut outcome = self.any_hold().map_or(Ok(()), Err);
        for loss in self.checkers.losses(&self.nodes) {
            let is_reported = loss.is_reported && self.bug != Some(PlantedBug::HideLosses);
            // Nothing shows that such objects are complete, so the leader may report a loss.
            let is_unprovable = loss.has_only_objects_with_gaps && is_reported;
            let state = match (loss.is_irreparable || is_unprovable, is_reported) {
                (false, _) => "not repaired from the log",
                (true, false) => "not reported",
                (true, true) if mistake == Mistake::GivenUp => {
                    self.checkers.give_up(&loss);
                    let is_set = self.set_dynamic_config(
                        Some(&loss.topic),
                        "remote.lost.objects.skip",
                        true.to_string(),
                    );
                    self.counts.operator.given_up += u64::from(is_set);
                    "not given up"
                }
                (true, true) => {
                    self.trace.record(format_args!("{} OPERATOR puts back {:?}", self.now_ms, loss.keys));
                    self.checkers.put_back(&self.bucket.store, &loss);
                    self.counts.operator.put_back += 1;
                    "put back"
                }
            };
            outcome = Err(format!("the loss of {:?} in {} is {state}", loss.keys.first(), loss.topic));
        }
        let damage = self.nodes.iter().find_map(|node| node.serving()?.broker.remote.stats()?.first_damage);
        outcome.and(damage.map_or(Ok(()), |text| Err(format!("nothing is lost, but a node reports: {text}"))))
    }
}
