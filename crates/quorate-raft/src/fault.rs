//! Disk faults: what a member may still do when its disk fails.
//!
//! The paper assumes that stable storage works and that a server fails by stopping (paper 2). A
//! real disk may fill up, stall or return corrupt data while the process lives (protocol-aware
//! recovery, FAST'18; fsync failures, ATC'20).
//!
//! A member with a faulted disk must not promise anything that needs the disk: it does not vote,
//! campaign or lead. It still follows its leader and serves reads from the data it has. Unless the
//! disk is merely slow, it also accepts no entries, so it never acknowledges data that may be
//! missing. A faulted leader hands over leadership and steps down.
//!
//! After a failed sync the disk's contents are unknown (the kernel may have dropped the dirty
//! pages). That fault is final: the member must restart from what can be read back.

use crate::machine::{Core, StepContext};
use crate::{Fault, Notice, Reject, Verdict};

impl Core {
    /// Records a fault. The first one makes this member a follower.
    pub(crate) fn on_fault(&mut self, fault: Fault, ctx: &mut StepContext<'_>) -> Verdict {
        // A lesser fault must not replace a failed sync, or its repair would clear both.
        if self.fault == Some(Fault::SyncFailed) || self.fault == Some(fault) {
            return Verdict::Stale;
        }
        if self.fault.replace(fault).is_none() {
            ctx.notice(Notice::Faulted);
            self.hand_over(ctx);
            // Wake quiet followers so that they elect another leader.
            self.unquiesce_group(ctx);
            let leader = self.leader.filter(|leader| *leader != self.config.id);
            self.become_follower(self.term, leader, ctx);
        }
        // It may have gone quiet under the earlier fault, and may need its leader for this one.
        self.unquiesce(ctx.now);
        Verdict::Ok
    }

    /// Clears a fault that can be repaired.
    pub(crate) fn on_repaired(&mut self, ctx: &mut StepContext<'_>) -> Result<Verdict, Reject> {
        match self.fault {
            None => Ok(Verdict::Stale),
            Some(Fault::SyncFailed) => Err(Reject::Faulted),
            Some(Fault::Corrupt(_) | Fault::DiskFull | Fault::SlowDisk { .. }) => {
                self.fault = None;
                self.reset_election_timer(ctx.now);
                Ok(Verdict::Ok)
            }
        }
    }

    /// Whether the disk's fault rules out writing entries.
    pub(crate) fn refuses_entries(&self) -> bool {
        match self.fault {
            None | Some(Fault::SlowDisk { .. }) => false,
            Some(Fault::SyncFailed | Fault::Corrupt(_) | Fault::DiskFull) => true,
        }
    }
}
