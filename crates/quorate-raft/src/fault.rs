//! Disk faults, as events (protocol-aware recovery, FAST'18; fsync failures, ATC'20).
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
    pub(crate) fn on_fault(&mut self, fault: Fault, ctx: &mut StepContext<'_>) -> Verdict {
        if self.fault == Some(Fault::SyncFailed) || self.fault == Some(fault) {
            return Verdict::Stale;
        }
        if self.fault.replace(fault).is_none() {
            ctx.notice(Notice::Faulted);
            self.hand_over(ctx);
            // Wake quiet followers so that they elect another leader.
            self.rouse_all(ctx);
            let leader = self.leader.filter(|leader| *leader != self.config.id);
            self.become_follower(self.term, leader, ctx);
        }
        // It may have gone quiet under the earlier fault, and may need its leader for this one.
        self.rouse(ctx.now);
        Verdict::Ok
    }

    pub(crate) fn on_repaired(&mut self, ctx: &mut StepContext<'_>) -> Result<Verdict, Reject> {
        match self.fault {
            None => Ok(Verdict::Stale),
            Some(Fault::SyncFailed) => Err(Reject::Faulted),
            Some(Fault::Corrupt(_) | Fault::DiskFull | Fault::SlowDisk { .. }) => {
                self.fault = None;
                self.arm(ctx.now);
                Ok(Verdict::Ok)
            }
        }
    }

    /// Whether entries can't be written now.
    pub(crate) fn refuses_entries(&self) -> bool {
        match self.fault {
            None | Some(Fault::SlowDisk { .. }) => false,
            Some(Fault::SyncFailed | Fault::Corrupt(_) | Fault::DiskFull) => true,
        }
    }
}
