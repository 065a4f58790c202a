//! Shrinks a failing run: removes whatever is not needed to break the same promise.

use crate::{
    Test,
    draft::{Draft, Network},
    failure::{Breach, Failure},
    story::Story,
    world,
};

/// The most runs spent on shrinking.
const RUNS_MAX: u32 = 200;

struct Cutter<'a, T> {
    test: &'a T,
    runs: u32,
    /// The smallest failing run so far, with its breach and its trace. They are kept because a
    /// nondeterministic state machine may not fail the same way again.
    best: (Draft, Breach, Story),
}

/// Shrinks the failing run `whole`.
pub(crate) fn cut<T: Test>(test: &T, whole: Draft, breach: Breach, story: Story) -> Failure {
    let mut cutter = Cutter { test, runs: 0, best: (whole.clone(), breach, story) };
    cutter.fewer_members();
    cutter.fewer_groups();
    cutter.maybe(|draft| draft.network = Network::CALM);
    cutter.thin(|draft| &mut draft.faults);
    cutter.maybe(|draft| draft.clients = 1);
    cutter.thin(|draft| &mut draft.operations);
    cutter.fewer_members();
    let (cut, Breach { promise, evidence }, story) = cutter.best;
    Failure { seed: whole.seed, promise, evidence, whole, cut, story }
}

impl<T: Test> Cutter<'_, T> {
    /// Reruns the best run with a change, and keeps the change if the same promise breaks. Returns
    /// whether it was kept.
    fn maybe(&mut self, change: impl FnOnce(&mut Draft)) -> bool {
        let mut draft = self.best.0.clone();
        change(&mut draft);
        if draft == self.best.0 || self.runs >= RUNS_MAX {
            return false;
        }
        self.runs += 1;
        let (outcome, story) = world::run(self.test, &draft);
        let breach = outcome.err().filter(|breach| breach.promise == self.best.1.promise);
        let Some(breach) = breach else { return false };
        self.best = (draft, breach, story);
        true
    }

    fn fewer_members(&mut self) {
        for members in 1..self.best.0.members {
            if self.maybe(|draft| draft.members = members) {
                return;
            }
        }
    }

    fn fewer_groups(&mut self) {
        for groups in 0..self.best.0.groups {
            if self.maybe(|draft| draft.groups = groups) {
                return;
            }
        }
    }

    /// Removes as much of a list as possible: first all of it, then halves, down to single items.
    fn thin<E>(&mut self, list: impl Fn(&mut Draft) -> &mut Vec<E>) {
        let mut length = list(&mut self.best.0).len();
        while length > 0 {
            let mut at = 0;
            while at < list(&mut self.best.0).len() {
                let is_cut = self.maybe(|draft| {
                    let list = list(draft);
                    let end = list.len().min(at + length);
                    list.drain(at..end);
                });
                at += if is_cut { 0 } else { length };
            }
            length /= 2;
        }
    }
}
