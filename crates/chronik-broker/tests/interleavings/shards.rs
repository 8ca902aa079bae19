//! The outcomes of a shard, with two writes, a reader and a reload.

use std::sync::Arc;

use shuttle::thread;

use crate::outcomes::{Outcomes, Recipient};
use crate::sync::Mutex;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Bug {
    /// A reader takes no second look at the queue.
    ReadWithoutDelivering,
    ReloadInSameGeneration,
}

#[derive(Default)]
struct Coordinator {
    generation: u64,
    /// The writes whose outcomes it awaits.
    pending: Vec<u8>,
}

impl Recipient for Coordinator {
    fn generation(&self) -> u64 {
        self.generation
    }
}

struct Shard {
    state: Mutex<Coordinator>,
    outcomes: Outcomes<u8>,
}

impl Shard {
    fn deliver(&self) {
        let apply = |state: &mut Coordinator, write, (): &mut ()| {
            let position = state.pending.iter().position(|it| *it == write);
            state.pending.remove(position.expect("an outcome is for a pending write"));
        };
        self.outcomes.deliver(&self.state, apply, |()| ());
    }

    fn write(&self, write: u8) {
        let mut state = self.state.lock();
        state.pending.push(write);
        let generation = state.generation;
        drop(state);
        self.deliver();
        self.outcomes.push(generation, write);
        self.deliver();
    }

    fn read(&self, bug: Option<Bug>) {
        let state = self.state.lock();
        thread::yield_now();
        drop(state);
        if bug != Some(Bug::ReadWithoutDelivering) {
            self.deliver();
        }
    }

    fn reload(&self, bug: Option<Bug>) {
        let generation = u64::from(bug != Some(Bug::ReloadInSameGeneration));
        *self.state.lock() = Coordinator { generation, pending: Vec::new() };
        self.deliver();
    }
}

fn scenario(bug: Option<Bug>) {
    let shard = Arc::new(Shard { state: Mutex::default(), outcomes: Outcomes::new() });
    let roles: [fn(&Shard, Option<Bug>); 4] =
        [|it, _| it.write(0), |it, _| it.write(1), Shard::read, Shard::reload];
    let threads = roles.map(|run| {
        let shard = Arc::clone(&shard);
        thread::spawn(move || run(&shard, bug))
    });
    for thread in threads {
        assert!(thread.join().is_ok());
    }
    assert_eq!(shard.state.lock().pending, [0; 0], "an outcome has not arrived");
}

#[test]
fn each_outcome_of_the_current_generation_arrives_once() {
    crate::search(scenario, &[Bug::ReadWithoutDelivering, Bug::ReloadInSameGeneration]);
}
