//! A shrunk plan as short text: its seed and options, its simplifications, and the faults that
//! remain.
//!
//! Like a seed, the text keeps its meaning only as long as plans are drawn in the same way.

use std::fmt::Write as _;

use super::plan::{NetworkConditions, Options, Plan, SECOND};

/// The first line.
pub(crate) const HEAD: &str = "quorate-sim plan 1";

/// One way to make a plan simpler.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Simpler {
    /// At most this many voters.
    Voters(usize),
    /// No learners.
    NoLearners,
    /// Faults happen only for this many seconds.
    Seconds(u64),
    /// Outside faults, the network has no loss, duplication or jitter.
    Calm,
    /// Every sync takes the same short time.
    QuickDisks,
    /// At most one operation per second.
    FewOperations,
    /// No reads except those of the liveness check.
    NoReads,
    /// One payload per proposal.
    SinglePayloads,
    /// The log is rarely compacted, except by a fault.
    LongLogs,
    /// Snapshots are not announced.
    Unannounced,
    /// Messages in flight arrive even if their link is cut.
    InFlightArrives,
    /// Limits are the defaults.
    Roomy,
}

/// The simplifications with their names, in the order in which they are tried.
const WAYS: [(Simpler, &str); 18] = [
    (Simpler::NoLearners, "no-learners"),
    (Simpler::Voters(1), "voters-1"),
    (Simpler::Voters(2), "voters-2"),
    (Simpler::Voters(3), "voters-3"),
    (Simpler::Voters(5), "voters-5"),
    (Simpler::Seconds(1), "seconds-1"),
    (Simpler::Seconds(3), "seconds-3"),
    (Simpler::Seconds(10), "seconds-10"),
    (Simpler::Seconds(30), "seconds-30"),
    (Simpler::Calm, "calm"),
    (Simpler::QuickDisks, "quick-disks"),
    (Simpler::FewOperations, "few-operations"),
    (Simpler::NoReads, "no-reads"),
    (Simpler::SinglePayloads, "single-payloads"),
    (Simpler::LongLogs, "long-logs"),
    (Simpler::Unannounced, "unannounced"),
    (Simpler::InFlightArrives, "in-flight-arrives"),
    (Simpler::Roomy, "roomy"),
];

impl Simpler {
    /// All simplifications.
    pub(crate) fn all() -> impl Iterator<Item = Self> {
        WAYS.iter().map(|(way, _)| *way)
    }

    fn name(self) -> &'static str {
        WAYS.iter().find(|(way, _)| *way == self).map_or("", |(_, name)| name)
    }

    fn named(name: &str) -> Option<Self> {
        WAYS.iter().find(|(_, known)| *known == name).map(|(way, _)| *way)
    }

    /// Simplifies a plan, and returns whether it changed.
    fn apply(self, plan: &mut Plan) -> bool {
        let before = plan.clone();
        match self {
            Self::Voters(voters) => plan.shrink_to(voters, plan.learners),
            Self::NoLearners => plan.shrink_to(plan.voters, 0),
            Self::Seconds(seconds) => {
                plan.safety_ns = plan.safety_ns.min(seconds * SECOND);
                plan.faults.retain(|planned| planned.at < seconds * SECOND);
            }
            Self::Calm => {
                let conditions = NetworkConditions {
                    loss_ppm: 0,
                    duplicate_ppm: 0,
                    jitter_ns: 0,
                    ..plan.conditions
                };
                plan.conditions = NetworkConditions { in_order: true, ..conditions };
            }
            Self::QuickDisks => plan.sync_ns = (100_000, 100_000),
            Self::FewOperations => plan.client_gap_ns = plan.client_gap_ns.max(SECOND),
            Self::NoReads => plan.read_ppm = 0,
            Self::SinglePayloads => plan.batch_max = 1,
            Self::LongLogs => plan.log_max = plan.log_max.max(2_000),
            Self::Unannounced => plan.announce = false,
            Self::InFlightArrives => plan.cuts_in_flight = false,
            Self::Roomy => plan.set_default_limits(),
        }
        *plan != before
    }
}

/// A seed's plan, made simpler.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Draft {
    pub(crate) seed: u64,
    pub(crate) options: Options,
    /// The simplifications, in order.
    pub(crate) simpler: Vec<Simpler>,
    /// The positions of the seed's faults that remain, in order.
    pub(crate) kept: Vec<usize>,
}

impl Draft {
    /// The whole plan of a seed.
    pub(crate) fn of(seed: u64, options: &Options) -> Self {
        let count = Plan::of(seed, options).faults.len();
        let kept = (0..count).collect();
        Self { seed, options: options.clone(), simpler: Vec::new(), kept }
    }

    /// The plan it stands for.
    pub(crate) fn plan(&self) -> Plan {
        let mut plan = Plan::of(self.seed, &self.options);
        plan.faults =
            self.kept.iter().filter_map(|number| plan.faults.get(*number).copied()).collect();
        for way in &self.simpler {
            way.apply(&mut plan);
        }
        plan
    }

    /// A copy with one more simplification; `None` if that changes nothing.
    pub(crate) fn with(&self, way: Simpler) -> Option<Self> {
        let changes = way.apply(&mut self.plan());
        let mut simpler = self.clone();
        simpler.simpler.push(way);
        changes.then_some(simpler)
    }

    /// As a text that [`parse`](Self::parse) reads.
    pub(crate) fn text(&self) -> String {
        let mut text = format!("{HEAD}\nseed {}\nmutant {}\n", self.seed, self.options.mutant);
        let Options { voters, learners, rate, seconds, .. } = self.options;
        let size = |size: Option<usize>| size.map(|size| size as u64);
        for (name, value) in [
            ("members", size(voters)),
            ("learners", size(learners)),
            ("rate", rate),
            ("seconds", seconds),
        ] {
            if let Some(value) = value {
                let _ = writeln!(text, "{name} {value}");
            }
        }
        if self.options.atlas_off {
            text.push_str("atlas off\n");
        }
        for way in &self.simpler {
            let _ = writeln!(text, "simpler {}", way.name());
        }
        let kept: Vec<String> = self.kept.iter().map(ToString::to_string).collect();
        let _ = writeln!(text, "keep {}", kept.join(" "));
        text
    }

    /// Reads what [`text`](Self::text) wrote.
    ///
    /// # Errors
    /// A line cannot be parsed.
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let options = Options::default();
        let mut draft = Self { seed: 0, options, simpler: Vec::new(), kept: Vec::new() };
        for (at, line) in text.lines().enumerate() {
            let told = line.split('#').next().unwrap_or_default();
            if at == 0 && told.trim() != HEAD {
                return Err(format!("line 1 is not {HEAD:?}"));
            }
            let words: Vec<&str> = told.split_whitespace().collect();
            if at > 0 && !words.is_empty() {
                draft.read(&words).map_err(|why| format!("line {}: {why}: {line}", at + 1))?;
            }
        }
        Ok(draft)
    }

    fn read(&mut self, words: &[&str]) -> Result<(), String> {
        match words {
            ["seed", seed] => self.seed = number(seed)?,
            ["mutant", mutant] => self.options.mutant = number(mutant)?,
            ["members", voters] => self.options.voters = Some(number(voters)?),
            ["learners", learners] => self.options.learners = Some(number(learners)?),
            ["rate", rate] => self.options.rate = Some(number(rate)?),
            ["seconds", seconds] => self.options.seconds = Some(number(seconds)?),
            ["atlas", "off"] => self.options.atlas_off = true,
            ["simpler", name] => {
                self.simpler.push(Simpler::named(name).ok_or("nothing is simpler in this way")?);
            }
            ["keep", numbers @ ..] => {
                self.kept = numbers.iter().map(|word| number(word)).collect::<Result<_, _>>()?;
            }
            _ => return Err("not understood".to_owned()),
        }
        Ok(())
    }
}

fn number<T: std::str::FromStr>(word: &str) -> Result<T, String> {
    word.parse().map_err(|_| format!("{word} is not a number that fits"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_written_is_read_again() {
        let options =
            Options { mutant: 100, seconds: Some(30), atlas_off: true, ..Options::default() };
        let mut draft = Draft::of(1, &options);
        draft.kept.truncate(2);
        draft.simpler = Simpler::all().collect();
        assert_eq!(Draft::parse(&draft.text()), Ok(draft.clone()));
        assert_eq!(draft.plan().voters, 1);
        assert!(Draft::parse(&format!("{HEAD}\nsimpler x")).unwrap_err().contains("line 2"));
    }
}
