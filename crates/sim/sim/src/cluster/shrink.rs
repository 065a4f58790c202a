//! Cutting a failing run of whole servers down: its settings become simpler and its faults fewer, as long as it fails alike.

#![expect(clippy::result_large_err, reason = "an outcome is returned once for each run")]

use quorate_sim_kit::minimise;

use super::{
    chronicle::Chronicle,
    cuts::{Cuts, SIMPLER},
    run,
};
use crate::{
    chart::{Kind, Trace},
    core::{Alike, Options, Outcome, Shrunk, Told},
};

/// How many events are simulated in all.
const EVENTS_MAX: u64 = 12_000_000;

/// Runs a seed; if it fails, cuts it down.
///
/// # Errors
/// What became of the seed, if it does not fail.
pub fn shrink_seed(seed: u64, options: &Options, _: usize, _: usize) -> Result<Shrunk, Outcome> {
    shrink(Cuts::none(seed, options), EVENTS_MAX)
}

/// Runs the operator's acts of a seed; if they fail, gives their script. Acts are not cut down.
///
/// # Errors
/// The outcome, if the seed does not fail.
pub fn script_operations(
    seed: u64,
    options: &Options,
    _: usize,
    _: usize,
) -> Result<Shrunk, Outcome> {
    shrink(Cuts::operations(seed, options), 0)
}

/// Runs a seed with the phase of lasting faults; if it fails, cuts it down.
///
/// # Errors
/// The outcome, if the seed does not fail.
pub fn shrink_lasting(seed: u64, options: &Options, _: usize, _: usize) -> Result<Shrunk, Outcome> {
    shrink(Cuts::lasting(seed, options), EVENTS_MAX)
}

pub(super) fn shrink(whole: Cuts, events_max: u64) -> Result<Shrunk, Outcome> {
    let seed = whole.seed;
    let (outcome, faults) = try_out(&whole);
    let Some(failure) = outcome.failure.clone() else { return Err(outcome) };
    let alike = Alike::new(failure.clone(), false);
    let mut cutter = Cutter { alike, events: outcome.events, faults, left: events_max };
    let mut cuts = whole;
    cutter.simplify(&mut cuts);
    cutter.drop_faults(&mut cuts);
    cutter.simplify(&mut cuts);
    let kept = cutter.kept(&cuts).len();
    let members = cuts.plan().map_or(0, |plan| plan.members);
    Ok(Shrunk {
        seed,
        failure,
        events_before: outcome.events,
        events: usize::try_from(cutter.events).unwrap_or(usize::MAX),
        faults: (usize::try_from(faults).unwrap_or(0), kept),
        members: (members, 0),
        script: cuts.text(),
        aside: cutter.alike.into_aside(),
    })
}

/// Runs again what [`shrink_seed`] wrote.
///
/// # Errors
/// The text is no such thing.
pub fn tell(text: &str) -> Result<Told, String> {
    let cuts = Cuts::parse(text)?;
    let plan = cuts.plan().ok_or("no such plan")?;
    let title = format!("full world, seed {}, cut down", cuts.seed);
    let chronicle = Chronicle::writing(title, plan.everybody());
    let (outcome, world) = run(plan, chronicle);
    let trace = world.chronicle.into_trace();
    Ok(Told { lines: lines(&trace), failure: outcome.failure, trace })
}

/// What is worth a line: everything but messages and commits.
fn lines(trace: &Trace) -> Vec<String> {
    let worth = trace.events.iter().filter(|event| {
        matches!(event.kind, Kind::State(..) | Kind::Fault | Kind::Broken | Kind::Disk)
    });
    let line = |event: &crate::chart::Event| {
        let whole = event.at / 1_000_000;
        let part = event.at / 1_000 % 1_000;
        let member = event.member.map_or_default(|member| format!(" m{member}"));
        let kind = match event.kind {
            Kind::State(role, term) => format!("{role:?} in term {term}"),
            Kind::Message(_)
            | Kind::Commit
            | Kind::Call
            | Kind::Disk
            | Kind::Fault
            | Kind::Broken => event.text.clone(),
        };
        format!("{whole:>6}.{part:03} ms{member} {kind}")
    };
    worth.map(line).collect()
}

fn try_out(cuts: &Cuts) -> (Outcome, u64) {
    let Some(plan) = cuts.plan() else { return Default::default() };
    let (outcome, world) = run(plan, Chronicle::default());
    (outcome, world.faults)
}

#[derive(Debug)]
struct Cutter {
    alike: Alike,
    /// What the shortest run that still fails takes.
    events: u64,
    /// How many faults it has, those that are left out included.
    faults: u64,
    left: u64,
}

impl Cutter {
    /// Whether a run still fails, and, unless it is progress that is missing, no later than before.
    fn fails(&mut self, cuts: &Cuts) -> bool {
        if self.left == 0 {
            return false;
        }
        let (outcome, faults) = try_out(cuts);
        self.left = self.left.saturating_sub(outcome.events.max(1));
        let failure = outcome.failure.as_ref();
        let fails = failure.is_some_and(|failure| self.alike.holds(failure, || cuts.text()));
        let simpler = fails && (self.alike.is_of_progress() || outcome.events <= self.events);
        if simpler {
            (self.events, self.faults) = (outcome.events, faults);
        }
        simpler
    }

    /// The faults that a run comes to and that are not left out.
    fn kept(&self, cuts: &Cuts) -> Vec<u64> {
        (0..self.faults).filter(|number| !cuts.skipped.contains(number)).collect()
    }

    fn simplify(&mut self, cuts: &mut Cuts) {
        for (name, value) in SIMPLER {
            if let Some(simpler) = cuts.with(name, value).filter(|simpler| self.fails(simpler)) {
                *cuts = simpler;
            }
        }
    }

    fn drop_faults(&mut self, cuts: &mut Cuts) {
        let all = self.kept(cuts);
        let skipped = cuts.skipped.clone();
        let whole = all.clone();
        let simpler = cuts.clone();
        let kept = minimise(all, |some| {
            let left_out = whole.iter().filter(|number| !some.contains(number));
            let skipped = skipped.iter().chain(left_out).copied().collect();
            let fewer = Cuts { skipped, ..simpler.clone() };
            self.fails(&fewer).then(|| some.to_vec())
        });
        let left_out = whole.iter().filter(|number| !kept.contains(number));
        cuts.skipped = skipped.iter().chain(left_out).copied().collect();
        // Those that the shorter run no longer comes to need no mention.
        cuts.skipped.retain(|number| *number < self.faults);
    }
}
