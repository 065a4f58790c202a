//! Cutting a failing run down to what matters.
//!
//! First the plan: faults are taken out, in halves and then ever smaller parts (delta debugging, Zeller and Hildebrandt 2002), and
//! everything else is made simpler, as long as the run still fails alike. Where progress is missing, that is the end of it. For
//! everything else what is left of the plan is run with a tape of every call to the world, and the tape is cut down further, by `story`.
//! Several seeds that fail may be tried, and the shortest story is told.

#![expect(clippy::result_large_err, reason = "an outcome is returned once for each run")]

use quorate_sim_kit::minimise;

use super::alike::{Alike, Aside};
use super::draft::{self, Draft, Simpler};
use super::plan::Options;
use super::run::{Outcome, Watch, run_plan, run_seed};
use super::script::{self, Script};
use super::story::{self, Told};
use crate::core::world::{Judge, Violation};

/// How many events are simulated in all while a plan is cut down.
const PLAN_EVENTS_MAX: u64 = 12_000_000;
/// How many seeds are looked at for others that fail.
const SEEDS_MAX: u64 = 1_600;
/// Of these, how many that fail are compared.
const FAILING_MAX: usize = 60;

/// A run that fails, and little more.
#[derive(Clone, Debug)]
pub struct Shrunk {
    /// The seed it was.
    pub seed: u64,
    /// What broke in the whole run.
    pub failure: Violation,
    /// How many events the whole run had.
    pub events_before: u64,
    /// How many are left: calls, or, where progress is missing, faults.
    pub events: usize,
    /// How many faults the plan had, and how many are left.
    pub faults: (usize, usize),
    /// How many voters and learners are left.
    pub members: (usize, usize),
    /// A text that tells it, and that [`tell`] runs again.
    pub script: String,
    /// A part of the run that panicked, which is another story.
    pub aside: Option<Aside>,
}

/// Runs a seed; if it fails, cuts it down.
///
/// # Errors
/// What became of the seed, if it does not fail.
pub fn shrink_seed(seed: u64, options: &Options) -> Result<Shrunk, Outcome> {
    let whole = Draft::of(seed, options);
    let outcome = run_plan(&whole.plan(), Watch::default()).0;
    let Some(failure) = outcome.failure.clone() else { return Err(outcome) };
    let judge = failure.judge;
    let faults_before = whole.kept.len();
    let mut alike = Alike::new(failure.clone(), options.mutant != 0);
    let draft = shrink_draft(whole, &mut alike, outcome.events);
    let plan = draft.plan();
    let mut shrunk = Shrunk {
        seed,
        failure,
        events_before: outcome.events,
        events: plan.faults.len(),
        faults: (faults_before, plan.faults.len()),
        members: (plan.voters, plan.learners),
        script: draft.text(),
        aside: None,
    };
    if judge != Judge::Liveness {
        let (_, watch) = run_plan(&plan, Watch { tape: Some(Vec::new()), recorder: None });
        let script = Script::of(&plan, watch.tape.unwrap_or_default());
        let script = story::shrink(script, &mut alike);
        shrunk.events = script.tape.len();
        shrunk.members = (script.voters, script.learners);
        shrunk.script = story::text(&script);
    }
    shrunk.aside = alike.into_aside();
    Ok(shrunk)
}

/// The shortest story that is found: of the seed itself, and, while it is longer than `enough` events, of up to `tries` others that fail,
/// the shortest runs first.
///
/// # Errors
/// What became of the seed, if it does not fail.
pub fn shrink_best(
    seed: u64,
    options: &Options,
    tries: usize,
    enough: usize,
) -> Result<Shrunk, Outcome> {
    let mut best = shrink_seed(seed, options)?;
    if best.events <= enough || tries == 0 {
        return Ok(best);
    }
    for (other, options) in others(seed, options, &best.failure).into_iter().take(tries) {
        if let Ok(shrunk) = shrink_seed(other, &options)
            && shrunk.events < best.events
        {
            best = shrunk;
        }
        if best.events <= enough {
            break;
        }
    }
    Ok(best)
}

/// Other seeds that fail, the shortest runs first; half of them in small groups.
fn others(seed: u64, options: &Options, failure: &Violation) -> Vec<(u64, Options)> {
    let mut alike = Alike::new(failure.clone(), options.mutant != 0);
    let small =
        Options { voters: Some(3), learners: Some(0), seconds: Some(20), ..options.clone() };
    let mut failing: Vec<(u64, u64, Options)> = Vec::new();
    for number in 1..=SEEDS_MAX {
        let options = if number % 2 == 0 { options } else { &small };
        let outcome = run_seed(seed.wrapping_add(number), options);
        if outcome.failure.is_some_and(|failure| alike.holds(&failure, String::new)) {
            failing.push((outcome.events, outcome.seed, options.clone()));
        }
        if failing.len() >= FAILING_MAX {
            break;
        }
    }
    failing.sort_by_key(|(events, seed, _)| (*events, *seed));
    failing.into_iter().map(|(_, seed, options)| (seed, options)).collect()
}

/// A plan being cut down.
#[derive(Debug)]
struct Cutter<'a> {
    alike: &'a mut Alike,
    /// What the shortest run that still fails takes.
    events: u64,
    left: u64,
}

impl Cutter<'_> {
    /// Whether a plan still fails, and, unless it is progress that is missing, no later than before.
    fn fails(&mut self, draft: &Draft) -> bool {
        if self.left == 0 {
            return false;
        }
        let outcome = run_plan(&draft.plan(), Watch::default()).0;
        self.left = self.left.saturating_sub(outcome.events);
        let failure = outcome.failure.as_ref();
        let fails = failure.is_some_and(|failure| self.alike.holds(failure, || draft.text()));
        let shorter = fails && (self.alike.is_of_progress() || outcome.events <= self.events);
        if shorter {
            self.events = outcome.events;
        }
        shorter
    }

    fn drop_faults(&mut self, draft: &mut Draft) {
        let kept = std::mem::take(&mut draft.kept);
        let simpler = draft.clone();
        draft.kept = minimise(kept, |some| {
            let fewer = Draft { kept: some.to_vec(), ..simpler.clone() };
            self.fails(&fewer).then(|| some.to_vec())
        });
    }

    fn simplify(&mut self, draft: &mut Draft) {
        for way in Simpler::all() {
            if let Some(simpler) = draft.with(way).filter(|simpler| self.fails(simpler)) {
                *draft = simpler;
            }
        }
    }
}

fn shrink_draft(mut draft: Draft, alike: &mut Alike, events: u64) -> Draft {
    let mut cutter = Cutter { alike, events, left: PLAN_EVENTS_MAX };
    if cutter.alike.is_of_progress() {
        // Such a run is as long as its safety phase.
        cutter.simplify(&mut draft);
    }
    cutter.drop_faults(&mut draft);
    cutter.simplify(&mut draft);
    cutter.drop_faults(&mut draft);
    draft
}

/// Runs again what [`Shrunk::script`] tells.
///
/// # Errors
/// The text is no such script.
pub fn tell(text: &str) -> Result<Told, String> {
    let first = text.lines().next().unwrap_or_default().trim();
    if first == draft::HEAD {
        return Draft::parse(text).map(|draft| story::tell_plan(&draft));
    }
    if first == crate::cluster::HEAD {
        return crate::cluster::tell(text);
    }
    if first == script::HEAD {
        return Script::parse(text).map(|script| story::tell_script(&script));
    }
    let known = [script::HEAD, draft::HEAD, crate::cluster::HEAD];
    Err(format!("the first line is none of {known:?}"))
}
