//! The clients that stay at one member each, and the bound on their pauses.

use quorate_check::{
    etcd::{Range, Step, Txn},
    revision::Request,
};

use super::illnesses::Patient;
use crate::{
    cluster::{
        call::Ask,
        history::History,
        plan::{MS, SECOND},
        session::Session,
        workloads::{Heard, Who, Workload},
        world::World,
    },
    core::world::{Judge, Violation, hold},
    rng::Rng,
};

/// The longest time that a healthy member's client may go without a successful write, or without a
/// successful linearizable read: ten election timeouts.
const PAUSE_MAX_NS: u64 = 10 * SECOND;
/// The times that a large entry may cross a thin link: to the leader, from it, and once more after
/// an election.
const CROSSINGS_MAX: u64 = 3;
/// The member behind the link may also forward the entry again, when the leader reports a gap.
const OWN_CROSSINGS_MAX: u64 = CROSSINGS_MAX + 1;
/// The time after which a probe gives up a request.
const PATIENCE_NS: u64 = 3 * SECOND;
/// The time between an answer and a probe's next request.
const THINK_NS: u64 = 300 * MS;
/// The key that all probes share, so that each one's writes test the others' reads.
const KEY: &str = "probe";

/// Writes, reads linearizably and reads serializably, in turn.
#[derive(Debug, Default)]
struct Probe {
    asked: u64,
}

impl Workload for Probe {
    fn ask(&mut self, who: &mut Who, _: u64) -> Ask {
        self.asked += 1;
        let request = match self.asked % 3 {
            0 => {
                let success = vec![Step::Put { key: KEY.to_owned(), value: who.value() }];
                Request::Txn(Txn { success, ..Txn::default() })
            }
            turn => Request::Read { range: Range::one(KEY), at: None, serializable: turn == 2 },
        };
        Ask::Keys(request, 0)
    }

    fn hear(&mut self, _: &mut Who, heard: &Heard<'_>, _: &mut History) -> Option<u64> {
        Some(heard.now + THINK_NS)
    }
}

impl World {
    /// Adds a client, and returns its number.
    pub(super) fn add_session(&mut self, workload: Box<dyn Workload>) -> usize {
        let number = self.sessions.len();
        let who = Who::new(number as u64, Rng::fork(self.plan.seed, 0x111_1000 + number as u64));
        self.sessions.push(Session::new(who, self.members.len(), THINK_NS, workload));
        self.plan_turn(number);
        number
    }

    /// Adds a probe for each of `members`, and returns their numbers.
    pub(super) fn add_probes(&mut self, members: &[usize]) -> Vec<usize> {
        let add = |member: &usize| {
            let number = self.add_session(Box::new(Probe::default()));
            if let Some(session) = self.sessions.get_mut(number) {
                session.pin(*member, PATIENCE_NS);
            }
            number
        };
        members.iter().map(add).collect()
    }

    /// Checks the probes' pauses since `began`. Returns the time since which every probe that must
    /// be served has had both a write and a read.
    pub(super) fn check_probes(&self, probes: &[usize], began: u64) -> Result<u64, Violation> {
        let mut oldest = self.now;
        for session in probes.iter().filter_map(|number| self.sessions.get(*number)) {
            let member = session.member;
            let Some(pause_max_ns) = self.pause_max_ns(member) else { continue };
            for (what, at) in [("write", session.wrote_at), ("read", session.read_at)] {
                let pause_ns = self.now - at.max(began);
                hold(pause_ns <= pause_max_ns, Judge::Liveness, || {
                    format!(
                        "member {member} has served no {what} for {} ms; the latest error: {}",
                        pause_ns / MS,
                        session.error.as_deref().unwrap_or("none"),
                    )
                })?;
                oldest = oldest.min(at);
            }
        }
        Ok(oldest)
    }

    /// The longest pause of a member's client; `None` if that member need not serve.
    ///
    /// A thin link carries the load, so its member must serve too, once the large entry has
    /// crossed. The others wait for that entry only if the member leads.
    fn pause_max_ns(&self, member: usize) -> Option<u64> {
        let mut pause_ns = PAUSE_MAX_NS;
        for (ill, patient) in &self.lasting.patients {
            if let Patient::ThinLink { transfer_ns, .. } = patient {
                let crossings = if *ill == member { OWN_CROSSINGS_MAX } else { CROSSINGS_MAX };
                pause_ns += u64::from(self.waits_for_thin_link(member)) * crossings * transfer_ns;
            } else if *ill == member {
                return None;
            }
        }
        Some(pause_ns)
    }

    fn waits_for_thin_link(&self, member: usize) -> bool {
        self.lasting.patients.iter().any(|(ill, patient)| {
            matches!(patient, Patient::ThinLink { has_led, .. } if *has_led || *ill == member)
        })
    }
}
