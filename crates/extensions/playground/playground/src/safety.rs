//! The five safety properties of the Raft paper's figure 3, checked after every step. Reads must
//! be linearizable too, and the core's own invariants must hold.

use std::collections::BTreeMap;

use quorate_raft::{Index, NodeId, Role, Term, View};

use crate::{
    entry::{Entry, count, last_id, prefix},
    node::Node,
};

/// A broken property. It ends the run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Violation {
    /// Its name, as the page shows it.
    pub(crate) property: &'static str,
    pub(crate) text: String,
}

impl Violation {
    pub(crate) fn of_core(text: String) -> Self {
        Self { property: "The core's invariants", text }
    }
}

/// The history that the properties speak of.
#[derive(Debug, Default)]
pub(crate) struct Checker {
    /// The leader of each term, with its log as last seen.
    leaders: BTreeMap<Term, (NodeId, Vec<Entry>)>,
    /// The committed entries, each with the term in which it was committed.
    committed: Vec<(Entry, Term)>,
    /// The number of committed entries when each open read began.
    reads: BTreeMap<u64, usize>,
}

impl Checker {
    pub(crate) fn begin_read(&mut self, id: u64) {
        self.reads.insert(id, self.committed.len());
    }

    /// Checks a read that was served with the entries up to `applied`.
    pub(crate) fn check_read(&mut self, id: u64, applied: Index) -> Result<(), Violation> {
        let least = self.reads.remove(&id).unwrap_or(0);
        ensure(count(applied) >= least, "Linearizable reads", || {
            format!("Read {id} saw the log up to {applied}, but entry {least} was committed first.")
        })
    }

    /// Checks the cluster after a step of `node`.
    pub(crate) fn check(&mut self, nodes: &[Node], node: &Node) -> Result<(), Violation> {
        let Some(core) = node.core() else { return Ok(()) };
        let view = core.view();
        if view.role == Role::Leader {
            self.check_leader(&view, &node.log)?;
        }
        nodes.iter().try_for_each(|other| check_matching(node, other))?;
        self.check_committed(&view, &node.log)?;
        nodes.iter().try_for_each(|other| self.check_complete(other))?;
        let problem = match core.check() {
            Err(broken) => broken.0,
            Ok(()) if view.last != last_id(&node.log) => "the core's log is not the driver's",
            Ok(()) => return Ok(()),
        };
        Err(Violation::of_core(format!("At node {}: {problem}.", node.id)))
    }

    fn check_leader(&mut self, view: &View<'_>, log: &[Entry]) -> Result<(), Violation> {
        let View { id, term, .. } = *view;
        let (leader, known) = self.leaders.entry(term).or_insert((id, Vec::new()));
        ensure(*leader == id, "Election safety", || {
            format!("Nodes {leader} and {id} were both elected in term {term}.")
        })?;
        ensure(log.starts_with(known), "Leader append-only", || {
            format!("Node {id} has changed or lost an entry as the leader of term {term}.")
        })?;
        known.extend(log.iter().skip(known.len()).cloned());
        Ok(())
    }

    fn check_committed(&mut self, view: &View<'_>, log: &[Entry]) -> Result<(), Violation> {
        let own = prefix(log, view.commit);
        let differs = self.first_difference(own);
        ensure(differs.is_none(), "State machine safety", || {
            let index = differs.unwrap_or_default();
            format!("Node {} commits another entry at index {index} than before.", view.id)
        })?;
        let fresh = own.iter().skip(self.committed.len());
        self.committed.extend(fresh.map(|entry| (entry.clone(), view.term)));
        Ok(())
    }

    /// A leader need not hold what later terms have committed: its votes may have arrived late.
    fn check_complete(&self, node: &Node) -> Result<(), Violation> {
        let Some(view) = node.view().filter(|view| view.role == Role::Leader) else {
            return Ok(());
        };
        let owed = self.committed.iter().rposition(|(_, term)| *term < view.term);
        let owed = Index(owed.map_or(0, |place| place as u64 + 1));
        let own = prefix(&node.log, owed);
        let missing = (own.len() < count(owed)).then_some(own.len() + 1);
        let lacks = self.first_difference(own).or(missing);
        ensure(lacks.is_none(), "Leader completeness", || {
            let index = lacks.unwrap_or_default();
            format!("Node {} leads term {} without committed entry {index}.", node.id, view.term)
        })
    }

    /// The first index at which `log` has another entry than the committed one.
    fn first_difference(&self, log: &[Entry]) -> Option<usize> {
        let place = log.iter().zip(&self.committed).position(|(own, (entry, _))| own != entry);
        place.map(|place| place + 1)
    }
}

fn check_matching(one: &Node, other: &Node) -> Result<(), Violation> {
    let shared = one.log.iter().zip(&other.log).rposition(|(own, its)| own.term == its.term);
    let index = shared.map_or(0, |place| place + 1);
    ensure(one.log.get(..index) == other.log.get(..index), "Log matching", || {
        format!("Nodes {} and {} agree on the term at {index}, but not up to it.", one.id, other.id)
    })
}

fn ensure(
    holds: bool,
    property: &'static str,
    text: impl FnOnce() -> String,
) -> Result<(), Violation> {
    if holds { Ok(()) } else { Err(Violation { property, text: text() }) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        entry::Content,
        run::{Action, Setup},
        world::World,
    };

    /// The property that breaks if the first entry of `changed` is replaced, and `checked` steps.
    fn broken(changed: usize, checked: usize, term: u64) -> &'static str {
        let mut world = World::timed(Setup::default());
        world.act(&Action::Timeout(NodeId(1)));
        world.run_until(300);
        let mut checker = Checker::default();
        checker.check(&world.nodes, &world.nodes[0]).unwrap();
        world.nodes[changed].log[0] = Entry { term: Term(term), content: Content::Write(9) };
        checker.check(&world.nodes, &world.nodes[checked]).unwrap_err().property
    }

    #[test]
    fn changed_entries_break_the_properties_of_logs() {
        assert_eq!(broken(0, 0, 1), "Leader append-only");
        assert_eq!(broken(1, 2, 1), "Log matching");
        assert_eq!(broken(1, 1, 2), "State machine safety");
    }
}
