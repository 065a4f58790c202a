//! One scripted attack: the first leader of four runs twice with one key, and each copy proposes
//! its own value to its own subset of the other members. Then both copies stop.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use quorate_bft as bft;

use crate::stand_in::{StandInKey, genesis};

const LIAR: bft::MemberId = 1;
/// The time for which the honest members run without the Byzantine leader.
const AFTERMATH_MS: u64 = 5000;

/// The values that each honest member has committed, in order.
pub type CommittedValues = BTreeMap<bft::MemberId, Vec<String>>;

/// The outcome of the attack.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TwinsOutcome {
    /// The values once no message of either copy is left to deliver.
    pub split: CommittedValues,
    /// The values after the honest members have continued alone.
    pub healed: CommittedValues,
    /// The leader at the end.
    pub leader: bft::MemberId,
}

impl TwinsOutcome {
    /// Whether the honest members have ended with the same values. Commits are final, so they then
    /// never disagreed.
    pub fn agree(&self) -> bool {
        self.healed.values().all(|values| Some(values) == self.healed.values().next())
    }
}

struct Process {
    id: bft::MemberId,
    /// The copy of the leader that this process is connected to.
    side: bool,
    engine: bft::Engine<StandInKey>,
}

struct Stage {
    processes: Vec<Process>,
    committed: CommittedValues,
    now_ms: u64,
}

/// Runs the attack. Each of members 2, 3 and 4 is connected to the second copy if its entry in
/// `sides` is true, and otherwise to the first.
pub fn equivocating_leader(
    values: [&str; 2],
    sides: [bool; 3],
    mutant: Option<bft::Mutant>,
) -> Result<TwinsOutcome, bft::Error> {
    let committed = (2..=4).map(|id| (id, Vec::new())).collect();
    let mut stage = Stage { processes: Vec::new(), committed, now_ms: 0 };
    for (id, side) in [(LIAR, false), (LIAR, true)].into_iter().chain((2..).zip(sides)) {
        let mut config = bft::Config::new(id, genesis(4));
        config.mutant = mutant;
        let key = StandInKey(id);
        let now = stage.now();
        let engine = bft::Engine::start(config, key, None, Vec::new(), now, &mut Vec::new())?;
        stage.processes.push(Process { id, side, engine });
    }
    for (copy, value) in values.into_iter().enumerate() {
        stage.step(copy, bft::Event::Submit(vec![Bytes::copy_from_slice(value.as_bytes())]))?;
    }
    let split = stage.committed.clone();
    stage.processes.retain(|process| process.id != LIAR);
    stage.processes.iter_mut().for_each(|process| process.side = false);
    while stage.now_ms < AFTERMATH_MS {
        stage.now_ms += 100;
        (0..stage.processes.len()).try_for_each(|at| stage.step(at, bft::Event::Tick))?;
    }
    let leader = stage.processes.first().map_or(0, |process| process.engine.status().leader);
    Ok(TwinsOutcome { split, healed: stage.committed, leader })
}

impl Stage {
    fn now(&self) -> bft::Now {
        bft::Now { mono_ms: self.now_ms, wall_ms: self.now_ms }
    }

    /// Gives one process an event, and delivers messages until there are none.
    fn step(&mut self, at: usize, event: bft::Event) -> Result<(), bft::Error> {
        let mut pending = VecDeque::from([(at, event)]);
        let now = self.now();
        while let Some((at, event)) = pending.pop_front() {
            let Some(process) = self.processes.get_mut(at) else { continue };
            let from = process.id;
            let side = process.side;
            let mut out = Vec::new();
            process.engine.step(now, event, &mut out)?;
            for effect in out {
                if let bft::Effect::Send { to, bytes, .. } = effect {
                    let hears = |other: &Process| other.id == to && other.side == side;
                    let receiver = self.processes.iter().position(hears);
                    pending.extend(receiver.map(|at| (at, bft::Event::Message { from, bytes })));
                } else if let bft::Effect::Commit(commit) = effect
                    && let Some(values) = self.committed.get_mut(&from)
                {
                    let requests = commit.batches.iter().flat_map(|batch| &batch.requests);
                    values.extend(requests.map(|bytes| String::from_utf8_lossy(bytes).into()));
                }
            }
        }
        Ok(())
    }
}
