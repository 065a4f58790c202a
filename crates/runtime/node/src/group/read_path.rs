//! A group's linearizable reads: queued, confirmed by one `ReadIndex` request, then released.

use quorate_raft::Event;

use super::{Group, Round};
use crate::api::{ProposeError, ReadAnswer};

impl Group {
    pub(super) fn read(&mut self, id: u64, round: &mut Round<'_>) {
        if (self.reads.len() as u64) < round.allowance.reads {
            self.reads.push(id, round.now);
        } else {
            let result = Err(ProposeError::Overloaded);
            round.out.reads.push(ReadAnswer { group: self.id, id, result });
        }
    }

    pub(super) fn ask_for_reads(&mut self, round: &mut Round<'_>) {
        if !self.is_leaderless() && self.reads.wants_to_ask(round.now) {
            let again_at = round.now.after(round.config.resend_ns.max(1));
            let context = self.reads.ask(again_at);
            self.tell(Event::Read { context }, round);
        }
    }

    pub(crate) fn release_reads(&mut self, round: &mut Round<'_>) {
        let group = self.id;
        self.reads.release(self.applied, |id| {
            round.out.reads.push(ReadAnswer { group, id, result: Ok(()) });
        });
    }
}
