//! The hooks that `quorate-testkit` needs beyond [`sides`](crate::sides). They are not a stable
//! API, and change with the test kit.

use quorate_host::Env;
use quorate_node::PeerMessage;
use quorate_raft::NodeId;

use crate::{
    Config, Member, StateMachine,
    process::Roster,
    sides::Sides,
    startup::{self, Opened},
};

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
