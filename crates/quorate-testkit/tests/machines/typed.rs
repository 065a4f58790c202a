//! The kit accepts and refuses the same typed states as a member.

use std::{net::IpAddr, ops::Range};

use quorate::{Batch, BoxError, Machine, MessagePack};
use quorate_testkit::{Promise, Random, Simulation, Workload};
use serde::{Deserialize, Serialize};

#[derive(Clone, Serialize, Deserialize)]
#[serde(tag = "type")]
enum Rule {
    Everyone,
    Host { address: IpAddr },
}

/// A small `Wide` comes back as `Narrow`.
#[derive(Clone, Serialize, Deserialize)]
#[serde(untagged)]
enum Limit {
    Narrow(u8),
    Wide(u64),
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct Rules {
    rule: Option<Rule>,
    limit: Option<Limit>,
    #[serde(skip)]
    is_paused: bool,
}

impl Machine for Rules {
    type Answer = ();
    type Codec = MessagePack;
    type Command = u64;
    type Snapshot = Self;

    fn apply(&mut self, batch: Batch<u64>) -> Result<Vec<()>, BoxError> {
        Ok(batch.map(|_, command| match command {
            0 => self.rule = Some(Rule::Everyone),
            1 => self.rule = Some(Rule::Host { address: [10, 0, 0, 1].into() }),
            2 => self.is_paused = true,
            _ => self.limit = Some(Limit::Wide(command)),
        }))
    }
}

/// Proposes the commands in its range.
struct Commands(Range<u64>);

impl Workload for Commands {
    type Machine = Rules;

    fn machine(&self) -> Rules {
        Rules::default()
    }

    fn command(&self, random: &mut Random) -> u64 {
        self.0.start + random.below(self.0.end - self.0.start)
    }

    fn read(&self, rules: &Rules, _: &mut Random) -> String {
        rules.is_paused.to_string()
    }
}

#[test]
fn state_that_needs_the_readable_form_passes() {
    Simulation::new(Commands(0..2)).seeds(0..1).operations(40).faults(2).check();
}

#[test]
fn refused_state_and_skipped_field_that_a_read_shows_are_reported() {
    for (commands, evidence) in [(3..4, "field `limit`"), (2..3, "it reads")] {
        let simulation = Simulation::new(Commands(commands)).seeds(0..1).members(1..=1);
        let failure = simulation.operations(20).faults(0).judge().unwrap_err();
        assert_eq!(failure.promise, Promise::RoundTrip, "{failure}");
        assert!(failure.to_string().contains(evidence), "{failure}");
    }
}
