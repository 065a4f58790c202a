//! Explores every state of the engine's [`VotingRules`] within a bound, for four members of which
//! one, the liar, is Byzantine.
//!
//! The adversary is stronger than any one member. It leads every round, owns the network, and has
//! the liar's signature on everything. So it may show any honest member either of two blocks on any
//! certified parent, with any TC that the signatures allow, or make it time out. Loss, delay,
//! replay and restarts with durable promises are all among those choices.
//!
//! The invariant is that the blocks which any QC would commit lie on one chain.
//!
//! # Reductions
//!
//! - A step depends only on certificates of lower rounds, and a member never goes back to a lower
//!   round, which is checked at each step. So every run can be sorted by round, and only sorted
//!   runs are visited. Of a past round, only its certified blocks are kept.
//! - The honest members are interchangeable, and so are the two payloads.
//! - A QC that is shown without a vote following is left out, as is a TC that is not the lowest of
//!   its view. They only narrow what the rules allow afterwards.
//!
//! Messages, signatures, catch-up and epochs are not in this model; the simulator covers those.

use std::collections::BTreeSet;

use quorate_bft::{
    self as bft,
    protocol::{VotingRules, first_round},
};
use quorate_random::mix;
use quorate_sorted::SharedSort;

const MEMBERS: usize = 4;
/// The most rounds in all: a block's name has two bits for each.
const SLOTS: u32 = 16;

/// The bound of an exploration.
#[derive(Debug, Clone, Copy)]
pub struct ExplorerBound {
    /// The number of views.
    pub views: u32,
    /// The rounds in each view.
    pub rounds: u32,
}

/// The result of an exploration.
#[derive(Debug, Clone)]
pub struct Exploration {
    /// The distinct states visited.
    pub states: usize,
    /// The states in which some block is committed.
    pub committing: usize,
    /// The votes and timeouts that lead to two conflicting commits, or to a vote in a past round.
    pub violation: Option<Vec<String>>,
}

/// A block, identified by its whole chain: for each round, 0 or one of two payloads. The chain 0 is
/// the genesis.
type Chain = u32;

#[derive(Debug, Clone, Default)]
struct Honest {
    rules: VotingRules,
    /// The blocks that the member has voted for in the current round.
    votes: Vec<Chain>,
    /// The round that its timeout of the current view reports.
    timeout: Option<u64>,
}

#[derive(Debug, Clone)]
struct State {
    /// The index of the current round, counted over all views.
    slot: u32,
    /// The certified blocks of past rounds.
    certified: Vec<Chain>,
    /// The lowest TC of the previous view, in the form that the rules take.
    tc: Option<(u64, u64)>,
    members: [Honest; MEMBERS - 1],
}

#[derive(Debug, Clone, Copy)]
enum Step {
    Vote(usize, Chain),
    TimeOut(usize, u64),
}

struct Explorer {
    bound: ExplorerBound,
    rules: VotingRules,
    /// 128-bit fingerprints.
    seen: BTreeSet<(u64, u64)>,
    committing: usize,
    path: Vec<Step>,
}

/// Visits every state within the bound, which may have 1 to 16 rounds in all.
pub fn explore(bound: ExplorerBound, mutant: Option<bft::Mutant>) -> Result<Exploration, String> {
    if !(1..=SLOTS).contains(&bound.views.saturating_mul(bound.rounds)) {
        return Err(format!("views times rounds must be 1 to {SLOTS}"));
    }
    let rules = VotingRules { mutant, ..VotingRules::default() };
    let mut explorer =
        Explorer { bound, rules, seen: BTreeSet::new(), committing: 0, path: Vec::new() };
    let members = std::array::from_fn(|_| Honest { rules, ..Honest::default() });
    let is_safe = explorer.visit(&State { slot: 0, certified: vec![0], tc: None, members });
    let steps = || explorer.path.iter().map(|step| explorer.describe(*step)).collect();
    let violation = (!is_safe).then(steps);
    Ok(Exploration { states: explorer.seen.len(), committing: explorer.committing, violation })
}

/// The number of rounds that a chain spans.
fn span(chain: Chain) -> u32 {
    chain.bit_width().div_ceil(2)
}

/// The part of a chain in its first `slots` rounds.
fn prefix(chain: Chain, slots: u32) -> Chain {
    chain & !Chain::MAX.unbounded_shl(2 * slots)
}

fn absorb(hash: (u64, u64), word: u64) -> (u64, u64) {
    let (a, b) = hash;
    (mix(a ^ word).wrapping_add(1), mix(b.wrapping_add(word).rotate_left(17) ^ a))
}

impl State {
    fn fingerprint(&self) -> (u64, u64) {
        let mut members = self.members.each_ref().map(|Honest { rules, votes, timeout }| {
            let words = [rules.voted_round, rules.high_round, timeout.unwrap_or(u64::MAX)];
            words.into_iter().chain(votes.iter().copied().map(u64::from)).fold((1, 2), absorb)
        });
        members.shared_sort();
        let words = [self.slot.into(), self.tc.map_or(u64::MAX, |(_, round)| round)].into_iter();
        let words = words.chain(members.into_iter().flat_map(|(a, b)| [a, b]));
        words.chain(self.certified.iter().copied().map(u64::from)).fold((3, 4), absorb)
    }
}

impl Explorer {
    /// Returns whether every reachable state is safe. If not, `path` leads to the violation.
    fn visit(&mut self, state: &State) -> bool {
        if !self.seen.insert(state.fingerprint()) {
            return true;
        }
        if !self.commits_agree(&state.certified) {
            return false;
        }
        if state.slot == self.bound.views * self.bound.rounds {
            return true;
        }
        if !self.visit(&self.next_round(state)) {
            return false;
        }
        for (place, member) in state.members.iter().enumerate() {
            for (step, moved) in self.moves(state, place, member) {
                self.path.push(step);
                let goes_back = (0..state.slot).any(|slot| {
                    let round = self.round_of_slot(slot);
                    let mut rules = moved.rules;
                    // Only within a view may a timeout come before a vote in a sorted run.
                    let is_sorted =
                        matches!(step, Step::TimeOut(_, view) if first_round(view) <= round);
                    !is_sorted && rules.vote(round, round - 1, None)
                });
                let mut next = state.clone();
                if let Some(member) = next.members.get_mut(place) {
                    *member = moved;
                }
                // An injected bug counts as detected only by a fork.
                if (goes_back && self.rules.mutant.is_none()) || !self.visit(&next) {
                    return false;
                }
                self.path.pop();
            }
        }
        true
    }

    /// The steps that the adversary can make one honest member take in the current round.
    fn moves(&self, state: &State, place: usize, member: &Honest) -> Vec<(Step, Honest)> {
        let mut moves = Vec::new();
        let slot = state.slot;
        for base in &state.certified {
            let mut rules = member.rules;
            if !rules.vote(self.round_of_slot(slot), self.round(*base), state.tc) {
                continue;
            }
            let first = base | 1 << (2 * slot);
            let second = base | 2 << (2 * slot);
            let has_first = state.members.iter().any(|other| other.votes.contains(&first));
            let blocks = [first].into_iter().chain(has_first.then_some(second));
            for block in blocks.filter(|block| !member.votes.contains(block)) {
                let mut next = Honest { rules, ..member.clone() };
                next.votes.push(block);
                next.votes.shared_sort();
                moves.push((Step::Vote(place, block), next));
            }
        }
        if member.timeout.is_none() {
            let mut next = member.clone();
            let view = u64::from(slot / self.bound.rounds);
            next.timeout = Some(next.rules.time_out(view));
            moves.push((Step::TimeOut(place, view), next));
        }
        moves
    }

    /// Forms the round's certificates. The liar votes for every block, and its timeout reports
    /// round 0.
    fn next_round(&self, state: &State) -> State {
        let mut next = state.clone();
        let needed = self.rules.quorum(MEMBERS) - 1;
        next.slot += 1;
        let mut votes = Vec::new();
        for member in &mut next.members {
            votes.append(&mut member.votes);
            if member.rules.voted_round < self.round_of_slot(next.slot) {
                member.rules.voted_round = 0;
            }
        }
        votes.shared_sort();
        let enough = votes.chunk_by(|a, b| a == b).filter(|votes| votes.len() >= needed);
        for block in enough.filter_map(|votes| votes.first().copied()) {
            let first = prefix(block, state.slot) | 1 << (2 * state.slot);
            next.certified.push(if next.certified.contains(&first) { block } else { first });
        }
        if next.slot.is_multiple_of(self.bound.rounds) {
            let timeouts = next.members.iter_mut().filter_map(|member| member.timeout.take());
            let mut reported: Vec<u64> = timeouts.collect();
            reported.shared_sort();
            let view = u64::from(state.slot / self.bound.rounds);
            next.tc = reported.get(needed - 1).map(|round| (view, *round));
        }
        next
    }

    fn commits_agree(&mut self, certified: &[Chain]) -> bool {
        let committed = certified.iter().filter_map(|block| {
            let parent = prefix(*block, span(*block).saturating_sub(1));
            self.rules.commits(self.round(*block), self.round(parent)).then_some(parent)
        });
        let longest = committed.clone().max().unwrap_or(0);
        let agree = committed.into_iter().all(|block| prefix(longest, span(block)) == block);
        self.committing += usize::from(longest != 0);
        agree
    }

    fn round(&self, chain: Chain) -> u64 {
        span(chain).checked_sub(1).map_or(0, |slot| self.round_of_slot(slot))
    }

    fn round_of_slot(&self, slot: u32) -> u64 {
        let view = slot / self.bound.rounds;
        let within = slot % self.bound.rounds;
        first_round(view.into()).max(1) + u64::from(within)
    }

    fn describe(&self, step: Step) -> String {
        match step {
            Step::TimeOut(place, view) => format!("member {} times out view {view}", place + 1),
            Step::Vote(place, chain) => {
                let rounds = self.bound.rounds;
                let block = |slot: u32| {
                    let payload = ["", "a", "b"].get((chain >> (2 * slot) & 3) as usize)?;
                    let name = format!("{}.{}{payload}", slot / rounds, slot % rounds);
                    (!payload.is_empty()).then_some(name)
                };
                let blocks: Vec<String> = (0..span(chain)).filter_map(block).collect();
                format!("member {} votes for the chain {}", place + 1, blocks.join(" <- "))
            }
        }
    }
}
