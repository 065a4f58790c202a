//! The hooks that `quorate-testkit` needs. They are not a stable API, and change with the test kit.

use std::{fmt, sync::Arc};

use parking_lot::RwLock;
use quorate_host::{ApplyLoop, Env, LogLoop, Pending, RaftLoop, Replica};
use quorate_node::PeerMessage;
use quorate_raft::NodeId;

pub use crate::replicated::Replicated;
use crate::{
    Config, Error, FrozenState, Member, RequestId, StateMachine,
    machine::{Encoded, Form, Unreadable},
    process::Roster,
    startup::{self, Opened},
};

/// The sides of a member, and what they share.
pub struct Sides<M: StateMachine> {
    /// Takes proposals and reads.
    pub replica: Arc<Replica>,
    /// The state as this member has applied it.
    pub machine: Arc<RwLock<M>>,
    /// The callers that wait for answers to commands proposed here.
    pub pending: Arc<Pending<M::Answer>>,
    /// Runs the Raft node.
    pub raft: RaftLoop,
    /// Writes the log, and syncs it.
    pub log: LogLoop,
    /// Applies committed entries.
    pub apply: ApplyLoop<Replicated<M>>,
}

impl<M: StateMachine> fmt::Debug for Sides<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Sides").field("replica", &self.replica).finish_non_exhaustive()
    }
}

/// The bytes that an upgraded member writes for `state`, once it has read them back.
pub fn snapshot_bytes(state: FrozenState) -> anyhow::Result<Vec<u8>> {
    if let Some(typed) = state.typed() {
        return Form::first_in_memory(typed);
    }
    let mut bytes = Vec::new();
    state.write_to(&mut bytes).map(|()| bytes).map_err(|error| anyhow::anyhow!(error))
}

/// Whether [`snapshot_bytes`] failed because the state does not read back.
pub fn is_unreadable(error: &anyhow::Error) -> bool {
    Unreadable::caused(error)
}

/// Recovers a member without threads. `None`: it has an empty directory, and must join, but none of
/// the others' `rosters` admits it yet.
pub fn open<M: StateMachine>(
    config: &Config,
    machine: M,
    env: Env,
    rosters: &[Vec<u8>],
) -> anyhow::Result<Option<(Sides<M>, Member<M>)>> {
    let mut admitted = None;
    if config.seeds.is_some() && !startup::is_used(&*env.vfs, config) {
        let rosters: Vec<_> = rosters.iter().filter_map(|bytes| Roster::decode(bytes)).collect();
        admitted = startup::admit(config, &rosters).ok().flatten();
        if admitted.is_none() {
            return Ok(None);
        }
    }
    let Opened { sides, process, state } = startup::open(config, env, admitted)?.attach(machine)?;
    Ok(Some((sides, Member::new(process, state, None))))
}

/// Does the member's periodic work, which is due every 200 ms. An error ends the member.
pub fn tick<M: StateMachine>(member: &Member<M>) -> anyhow::Result<()> {
    member.process().tick()
}

/// The encoded roster that the member sends to a joining process.
pub fn roster<M: StateMachine>(member: &Member<M>) -> Vec<u8> {
    member.process().roster(None)
}

/// Delivers a message from an admitted peer.
pub fn deliver<M: StateMachine>(member: &Member<M>, from: NodeId, message: PeerMessage) {
    member.process().take_message(from, message);
}

/// Proposes a command as the log holds it, in a session if it has a `request`.
pub async fn propose<M: StateMachine>(
    member: &Member<M>,
    request: Option<RequestId>,
    command: Vec<u8>,
) -> Result<M::Answer, Error> {
    match request {
        Some(request) => member.submit_once(request, Encoded::of(command)).await,
        None => member.submit(command).await,
    }
}

/// A linearizable read.
pub async fn read<M: StateMachine, T>(
    member: &Member<M>,
    look: impl FnOnce(&M) -> T,
) -> Result<T, Error> {
    member.read(look).await
}

/// As [`Config::groups`], for state machines that take bytes.
pub fn with_groups<S: StateMachine>(
    config: Config,
    open: impl Fn(u64) -> Result<S, crate::BoxError> + Send + Sync + 'static,
) -> Config {
    config.byte_groups(open)
}

/// As [`Start::Force`](crate::Start::Force).
pub fn forcing(config: Config) -> Config {
    config.forcing()
}

/// The handle of the member's replica of `group`, if that is open and has such a state machine.
pub fn replica<M: StateMachine, S: StateMachine>(
    member: &Member<M>,
    group: u64,
) -> Option<Member<S>> {
    member.handle_of(&*member.process().group(quorate_raft::GroupId(group))?)?.ok()
}

/// Whether the apply loop of a further group has work.
pub fn groups_ready<M: StateMachine>(member: &Member<M>) -> bool {
    member.process().appliers.is_ready()
}

/// Runs one round of one further group's apply loop. Returns whether any had work.
pub fn apply_groups<M: StateMachine>(member: &Member<M>) -> bool {
    member.process().appliers.step()
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering::SeqCst};

    use quorate_host::{Clock, Job, Jobs, NeverYield, Peers, SYSTEM_GROUP};
    use quorate_node::{PeerMessage, Scope};
    use quorate_raft::{Index, NodeId};
    use quorate_vfs::MemoryVfs;

    use super::*;
    use crate::test_cluster::Blob;

    #[derive(Debug)]
    struct Nobody;

    impl Peers for Nobody {
        fn send(&self, _: NodeId, _: PeerMessage) -> bool {
            false
        }
    }

    #[derive(Default)]
    struct Backlog(parking_lot::Mutex<Vec<Job>>);

    impl fmt::Debug for Backlog {
        fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("Backlog")
        }
    }

    impl Jobs for Backlog {
        fn run(&self, _: &'static str, job: Job) -> std::io::Result<()> {
            self.0.lock().push(job);
            Ok(())
        }
    }

    /// It was cut after thousands of commands, whatever they took.
    #[test]
    fn a_log_of_few_large_commands_is_cut() {
        let now = Arc::new(AtomicU64::new(0));
        let jobs = Arc::<Backlog>::default();
        let env = Env {
            vfs: Arc::new(MemoryVfs::new()),
            clock: Clock::Simulated(Arc::clone(&now)),
            peers: Arc::new(Nobody),
            jobs: Arc::clone(&jobs) as _,
            turns: Arc::new(NeverYield),
            random: Box::new(|| 7),
        };
        let config = Config::founder("data", 1, [(1, "alone:1")]);
        let opened = startup::open(&config, env, None).unwrap().attach(Blob::default());
        let mut sides = opened.unwrap().sides;
        let command = vec![0; 1 << 20];
        for _ in 0..100 {
            now.fetch_add(1_000_000_000, SeqCst);
            sides.replica.propose(&sides.pending, &command, Scope::Anywhere, None);
            sides.raft.round().unwrap();
            sides.log.round();
            sides.raft.round().unwrap();
            sides.apply.round().unwrap();
            let due = std::mem::take(&mut *jobs.0.lock());
            for job in due {
                job();
            }
        }
        let view = sides.raft.view(SYSTEM_GROUP).unwrap();
        assert!(view.commit > Index(90), "{view:?}");
        assert!(view.compacted.index > Index(0), "{view:?}");
    }
}
