//! A member without threads and sockets, for a program that drives it by itself, such as the simulator of `quorate-testkit`.
//!
//! [`open`] recovers what the directory holds, and gives the member's sides. Each waits to be called whenever it has something to do;
//! `quorate-host` says what they are and what they need of the world. [`Config::start`] gives them threads, sockets and a disk.

use std::{
    fmt,
    sync::{Arc, atomic::AtomicBool},
};

use anyhow::Context;
use parking_lot::RwLock;
use quorate_host::{
    ApplyLoop, Env, Host, HostBuilder, Identity, LogLoop, NoObserver, OpenState, Parts, Pending,
    RaftLoop, Replica, SYSTEM_GROUP, StateMachine as _,
};

pub use crate::replicated::Replicated;
use crate::{Config, StateMachine, replicated::Kept};

/// The sides of a member, and what they share.
pub struct Sides<M: StateMachine> {
    /// Takes proposals and reads.
    pub replica: Arc<Replica>,
    /// The state as this member has applied it.
    pub machine: Arc<RwLock<M>>,
    /// Who waits for the answers of commands that were proposed here.
    pub pending: Arc<Pending<M::Answer>>,
    /// Decides.
    pub raft: RaftLoop,
    /// Writes the log, and syncs it.
    pub log: LogLoop,
    /// Carries out what is committed.
    pub apply: ApplyLoop<Replicated<M>>,
}

impl<M: StateMachine> fmt::Debug for Sides<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Sides").field("replica", &self.replica).finish_non_exhaustive()
    }
}

/// Recovers a member in the world that `env` describes. `machine` is the state machine as it is before any command.
///
/// # Errors
/// The directory is damaged, in use or another member's, or a setting makes no sense.
pub fn open<M: StateMachine>(config: &Config, machine: M, env: Env) -> anyhow::Result<Sides<M>> {
    open_with_flag(config, machine, env).map(|(sides, _)| sides)
}

/// As [`open`], with the flag that says whether the state machine was left half changed.
pub(crate) fn open_with_flag<M: StateMachine>(
    config: &Config,
    machine: M,
    env: Env,
) -> anyhow::Result<(Sides<M>, Arc<AtomicBool>)> {
    let identity = config.identity()?;
    config.check(&identity)?;
    let (host, wal) = (config.host(), config.wal());
    let mut opening = HostBuilder::open(host, identity.clone(), wal, env, Arc::new(NoObserver))?;
    check_owner(opening.host(), &identity)?;
    let OpenState { dir, engine, installed } = opening.open_state(SYSTEM_GROUP)?;
    let host = Arc::clone(opening.host());
    let pending = Arc::new(Pending::new(host.identity.me, opening.draw()));
    let kept = Arc::new(Kept::of(&*engine).context("read the snapshot")?);
    let parts = Parts {
        dir,
        unanswered: Arc::clone(&pending) as _,
        state: Arc::clone(&kept) as _,
        membership: host.identity.membership(),
    };
    let applied = kept.applied();
    let replica = Replica::new(host, SYSTEM_GROUP, applied.index.0, parts, || opening.draw());
    let (replica, machine) = (Arc::new(replica), Arc::new(RwLock::new(machine)));
    let replicated = Replicated::open(
        Arc::clone(&replica),
        Arc::clone(&machine),
        Arc::clone(&pending),
        (kept, engine),
        config.snapshot_count / 2,
    )?;
    opening.add(&replica, (replicated.applied(), installed), config.group());
    let (node, seed) = (config.node(opening.draw()), opening.draw());
    let (raft, log) = opening.start(node, seed)?;
    let is_incomplete = Arc::clone(&replicated.is_incomplete);
    let apply = ApplyLoop::new(Arc::clone(&replica), replicated);
    Ok((Sides { replica, machine, pending, raft, log, apply }, is_incomplete))
}

/// A directory belongs to one member of one cluster, whose members are the same for good.
fn check_owner(host: &Host, configured: &Identity) -> anyhow::Result<()> {
    let (known, data_dir) = (&host.identity, host.config.data_dir.display());
    let numbers = |identity: &Identity| identity.members.keys().map(|id| id.0).collect::<Vec<_>>();
    let (known_members, members) = (numbers(known), numbers(configured));
    anyhow::ensure!(
        known_members == members,
        "{data_dir} is the directory of a member of the cluster {known_members:?}, and the configuration names {members:?}: \
         members can't be added or removed yet"
    );
    anyhow::ensure!(
        known.me == configured.me,
        "{data_dir} is the directory of member {}, and this is member {}",
        known.me.0,
        configured.me.0
    );
    anyhow::ensure!(
        known.cluster_id == configured.cluster_id,
        "{data_dir} is the directory of a cluster with another name"
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering::SeqCst};

    use quorate_host::{Clock, JobThreads, NeverYield, Peers};
    use quorate_node::{PeerMessage, Scope};
    use quorate_raft::{Index, NodeId};
    use quorate_storage::vfs::MemoryVfs;

    use super::*;

    /// Keeps the last command.
    struct Last(Vec<u8>);

    impl StateMachine for Last {
        type Answer = ();

        fn apply(&mut self, _index: u64, command: &[u8]) {
            self.0 = command.to_vec();
        }

        fn snapshot(&self) -> Vec<u8> {
            self.0.clone()
        }

        fn restore(&mut self, snapshot: &[u8]) {
            self.0 = snapshot.to_vec();
        }
    }

    #[derive(Debug)]
    struct Nobody;

    impl Peers for Nobody {
        fn send(&self, _: NodeId, _: PeerMessage) -> bool {
            false
        }
    }

    /// It was cut after thousands of commands, whatever they took.
    #[test]
    fn a_log_of_few_large_commands_is_cut() {
        let now = Arc::new(AtomicU64::new(0));
        let env = Env {
            vfs: Arc::new(MemoryVfs::new()),
            clock: Clock::Simulated(Arc::clone(&now)),
            peers: Arc::new(Nobody),
            jobs: Arc::new(JobThreads),
            turns: Arc::new(NeverYield),
            random: Box::new(|| 7),
        };
        let config = Config::new("data", 1, [(1, "alone:1")]);
        let mut sides = open(&config, Last(Vec::new()), env).unwrap();
        let command = vec![0; 1 << 20];
        for _ in 0..100 {
            now.fetch_add(1_000_000_000, SeqCst);
            sides.replica.propose(&sides.pending, &command, Scope::Anywhere, None);
            sides.raft.round().unwrap();
            sides.log.round();
            sides.raft.round().unwrap();
            sides.apply.round().unwrap();
        }
        let view = sides.raft.view(SYSTEM_GROUP).unwrap();
        assert!(view.commit > Index(90), "{view:?}");
        assert!(view.compacted.index > Index(0), "{view:?}");
    }
}
