//! A client's `defrag`: when it succeeds, no file of this member holds a compacted value.
//!
//! The apply side purges and [rewrites](super::defragment) the state, and the host replaces the
//! files of the log. Both go on if the caller leaves. `docs/deletions.md` lists the copies that
//! stay elsewhere.

use std::{
    sync::{Arc, OnceLock, atomic::Ordering::SeqCst},
    time::Duration,
};

use quorate_etcd_api::backend::ServerError;
use quorate_host::{
    Error, Waiter,
    oneshot::{Slot, Wait},
};
use quorate_raft::Index;

use super::defragment::{self, pause};
use crate::shared::Shared;

/// How long a call waits for readers of replaced files, and for a snapshot that is arriving.
const OLD_FILES_WAIT_MAX: Duration = Duration::from_secs(30);

const DISK_FULL: &str = "the disk is full; make room";

/// One request to the apply side and to the host.
struct Pass {
    number: u64,
    log: Arc<Slot<Result<(), Error>>>,
    /// The compacted revision and the number of installed snapshots when it began.
    compacted: i64,
    installs: u64,
}

impl Pass {
    fn begin(shared: &Shared) -> Self {
        let installs = shared.defragments.installs.load(SeqCst);
        let reader = shared.state.reader.load();
        let upto = reader.applied().index;
        shared.defragments.erases_upto.fetch_max(upto, SeqCst);
        let log = Slot::here();
        shared.host.erase_log(Index(upto), Waiter::Task(Arc::clone(&log)));
        let number = defragment::ask(shared);
        Self { number, log, compacted: reader.compact_revision(), installs }
    }

    /// Waits for its end. Returns whether it counts: a snapshot brings its sender's old values.
    async fn finish(self, shared: &Shared) -> Result<bool, ServerError> {
        match Wait(self.log).await {
            Ok(()) => {}
            Err(Error::Stopped) => return Err(ServerError::Stopped),
            Err(Error::Disk) => return Err(unfinished(DISK_FULL)),
            Err(_) => {
                return Err(unfinished(
                    "the log can't be cut while a follower catches up or the state is repaired; \
                     wait for that",
                ));
            }
        }
        while shared.defragments.answered.lock().0 < self.number {
            pause(shared).await;
        }
        let failure = shared.defragments.answered.lock().1.clone();
        if let Some(words) = failure {
            return Err(ServerError::Internal(words));
        }
        let is_read = || shared.config.engine.keys.monitor.keeps_dropped_values();
        let why = "a backup, a snapshot or a slow client still reads the old files; let it end";
        wait_while(shared, is_read, why).await?;
        let why = "this member is receiving a snapshot; let it catch up";
        wait_while(shared, || shared.replica.receives_snapshot(), why).await?;
        Ok(shared.defragments.installs.load(SeqCst) == self.installs)
    }
}

/// Serves a client's call.
pub(crate) async fn run(shared: &Shared) -> Result<(), ServerError> {
    if shared.replica.holds_checkpoints() {
        return Err(unfinished(DISK_FULL));
    }
    let mut pass = Pass::begin(shared);
    catch_up(shared).await?;
    if shared.state.reader.load().compact_revision() > pass.compacted {
        pass = Pass::begin(shared);
    }
    while !pass.finish(shared).await? {
        pass = Pass::begin(shared);
    }
    Ok(())
}

/// Waits for the compactions that other members have acknowledged. As in etcd, the call needs no
/// quorum, so a member without a leader goes by what it has.
async fn catch_up(shared: &Shared) -> Result<(), ServerError> {
    let outcome = Arc::new(OnceLock::new());
    let told = Arc::clone(&outcome);
    shared.replica.read(Waiter::Call(Box::new(move |read| _ = told.set(read))));
    loop {
        let is_confirmed = outcome.get().map(Result::is_ok);
        if is_confirmed == Some(true) {
            return Ok(());
        }
        if shared.replica.status.leader().is_none() {
            tracing::warn!("defragmenting without a leader: later compactions are not known here");
            return Ok(());
        }
        if is_confirmed == Some(false) {
            return Err(unfinished("this member is behind its leader; let it catch up"));
        }
        pause(shared).await;
    }
}

async fn wait_while(
    shared: &Shared,
    holds: impl Fn() -> bool,
    why: &str,
) -> Result<(), ServerError> {
    let clock = &shared.host.clock;
    let begun = clock.now();
    while holds() {
        if clock.elapsed(begun) >= OLD_FILES_WAIT_MAX {
            return Err(unfinished(why));
        }
        pause(shared).await;
    }
    Ok(())
}

fn unfinished(why: &str) -> ServerError {
    ServerError::Internal(format!(
        "deleted values may still be on disk: {why}, and defragment again"
    ))
}
