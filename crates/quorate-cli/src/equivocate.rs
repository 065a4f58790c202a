//! `quorate equivocate`: one lying leader against each consensus mode.
//!
//! The engines are those of the server. Network, disks and signatures are simulated.

use anyhow::{Context, Result, ensure};
use quorate_accountable::sim::equivocating_leader;
use quorate_bft_sim::twins::{self, CommittedValues};

/// Runs the attack against each mode, and returns the report.
pub(crate) fn report() -> Result<String> {
    // Accountability does not change Raft's decisions, so one run shows both modes.
    let raft = equivocating_leader(0);
    let [(first, one), (second, other)] = &raft.committed;
    ensure!(one != other, "the attack did not split Raft's followers");
    ensure!(raft.blamed == [raft.leader.as_str()], "the audit named {:?}", raft.blamed);

    let play = |sides| twins::equivocating_leader([one, other], sides, None);
    let bft = play([false, true, true]).context("run the Byzantine-safe engines")?;
    for split in 0..8_u8 {
        let outcome = play([1, 2, 4].map(|bit| split & bit != 0))?;
        ensure!(outcome.agree(), "the Byzantine-safe members disagree: {outcome:?}");
    }

    let liar = &raft.leader;
    let index = raft.index;
    let misdeed = &raft.misdeed;
    let split = listed(&bft.split);
    let healed = listed(&bft.healed);
    let leader = bft.leader;
    Ok(format!(
        "The leader {liar} runs twice with one key. One copy proposes {one}, the other {other}.

raft, 3 members: BROKEN
  At index {index}, {first} has committed {one} and {second} has committed {other}.

accountable, 3 members: BROKEN, AND PROVED
  The same fork. The audit's proof names {liar} alone, which {misdeed}.

bft, 4 members: SAFE
  Committed while the copies lie: {split}.
  Committed after m{leader} has replaced {liar}: {healed}.
  The honest members agree in all 8 ways to divide them between the copies."
    ))
}

fn listed(committed: &CommittedValues) -> String {
    let member = |(id, values): (&u64, &Vec<String>)| {
        let values = if values.is_empty() { "nothing".to_owned() } else { values.join(" and ") };
        format!("m{id} {values}")
    };
    committed.iter().map(member).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    #[test]
    fn lying_leader_breaks_raft_is_named_and_fails_against_bft() {
        let report = super::report().unwrap();
        for line in ["raft, 3 members: BROKEN\n", "names m1 alone", "lie: m2 nothing, m3 "] {
            assert!(report.contains(line), "{report}");
        }
    }
}
