//! The Raft protocol as a pure function: events in, effects out.
//!
//! [`Core`] is one member of one group. It elects leaders, replicates and commits the log, and
//! decides when a read may be served, but performs no I/O. The driver gives it an [`Event`] and the
//! time, and gets [`Effects`]: what to write, what to send, what to apply. It has no clock, disk,
//! socket, thread or randomness of its own, so the same seed and the same events give the same
//! effects, in a server, in a test and in a simulation.
//!
//! It sees the content of no entry except a membership. It knows indices, terms and sizes, and
//! refers to entries by range ([`EntryRange`]); the driver keeps the bytes, and uses the same
//! buffers for the disk, the wire and the state machine.
//!
//! # The driver's loop
//!
//! 1. [`Core::recover`] with the state read from disk.
//! 2. [`Core::step`] for every message, proposal, read and completed write, and [`Event::Wake`] at
//!    [`Core::next_deadline`].
//! 3. The duties listed at [`Effects`], in order. Above all, a message with a token in
//!    [`Send::after`] is sent only after that write is durable, and tokens are reported in order.
//!
//! A single-member group, which needs no messages:
//!
//! ```
//! use quorate_raft::*;
//!
//! let membership = Membership::of_voters([NodeId(1)]);
//! let snapshot = SnapshotMeta { last: EntryId::default(), membership };
//! let config = Config { id: NodeId(1), ..Config::default() };
//! let mut core = Core::recover(config, Recovered { snapshot, ..Recovered::default() }, Mono(0), 7)?;
//!
//! let mut effects = Effects::default();
//! core.step(Mono(0), Event::Wake, &mut effects);
//! assert_eq!(core.view().role, Role::Leader);
//!
//! let verdict = core.step(Mono(1), Event::Propose { sizes: &[5, 5] }, &mut effects);
//! let range = EntryRange { first: Index(2), last: Index(3) };
//! assert_eq!(verdict, Verdict::Proposed { range, term: Term(1) });
//! assert_eq!(effects.commit, None, "nothing is durable yet");
//!
//! let token = effects.io[1].token();
//! effects.clear();
//! core.step(Mono(2), Event::IoDone { token }, &mut effects);
//! assert_eq!(effects.commit, Some(EntryRange { first: Index(1), last: Index(3) }));
//! # Ok::<(), RecoverError>(())
//! ```
//!
//! # Reading the source
//!
//! The source assumes that the reader knows the Raft paper. "Paper" and the figures refer to Ongaro
//! and Ousterhout, "In search of an understandable consensus algorithm", extended version, 2014;
//! "thesis" is Ongaro, "Consensus: bridging theory and practice", 2014. A *member* is the paper's
//! server, a *group* its cluster, and a *membership* its configuration.
//!
//! Each module begins with what it decides and why. Read them in this order; the first six rows are
//! the paper's algorithm.
//!
//! | | Topic | Modules | Source |
//! |---|---|---|---|
//! | 1 | the state, a step, and when a write counts | `machine`, `durability`, `validate` | figure 2; paper 5.1 |
//! | 2 | leader election | `election`, `timing` | paper 5.2, 5.4.1; thesis 6.2, 9.6 |
//! | 3 | log replication and repair | `replication`, `append`, `progress`, `log` | paper 5.3; thesis 10.2 |
//! | 4 | the commit rule | `commit`, `quorum` | paper 5.4.2 |
//! | 5 | membership changes | `reconfigure`, `configurations`, `membership` | paper 6; thesis 4 |
//! | 6 | snapshots, restart | `snapshot`, `recover` | paper 7; thesis 3.8 |
//! | 7 | linearizable reads | `read`, `lease` | paper 8; thesis 6.4 |
//! | 8 | leadership transfer, disk faults, witnesses | `transfer`, `fault`, `witness` | thesis 3.10 |
//! | 9 | performance | `flow`, `adaptive_timeout`, `tuning`, `quiesce` | |
//! | 10 | checking and replay | `invariants`, `explore`, `record`, `mutant`, `injected` | figure 3 |
//!
//! `event`, `effects`, `message`, `config`, `view` and `ids` define the public types. The scripts
//! in `testdata/` show each topic message by message.
//!
//! Calls to `injected::` can be skipped. They let the simulator switch on known bugs, to test its
//! checkers, and compile to nothing without the feature `mutants`. Each is an exception to the
//! rule beside it, and returns `false` or `None`, or does nothing.
//!
//! # Differences from the paper
//!
//! | In the paper | Here | Module |
//! |---|---|---|
//! | A server writes to disk before it replies. | Writes are asynchronous, and a message names the [`IoToken`] that it waits for. | `durability` |
//! | The leader's log counts as one copy. | It counts once it is durable; the leader writes while it replicates. | `commit` |
//! | A committed entry is applied. | It must also be locally durable. | `commit` |
//! | A timeout starts an election. | It starts a pre-vote. A leader without a quorum steps down. | `election` |
//! | A heartbeat is an empty append. | It is a message of its own, with a capped commit index. | `append` |
//! | A rejection steps back by one entry. | Both sides skip whole terms. Appends are pipelined. | `replication` |
//! | Every voter stores the entries. | A witness stores only their metadata, and never leads. | `witness` |
//! | The leader confirms each read with a quorum. | Followers serve reads too, and an optional lease saves the round trip. | `read`, `lease` |
//! | Disks and messages are correct. | Disk faults are events, and impossible messages are rejected. | `fault`, `validate` |
//! | Timeouts are random, and heartbeats never stop. | Optionally, timeouts adapt and idle groups hibernate. | `adaptive_timeout`, `quiesce` |
//!
//! Membership changes follow the paper: they use joint consensus, and a membership takes effect
//! when its entry is appended, not when it is committed.
//!
//! # Left out
//!
//! The content of entries, and everything that needs a clock, a disk or a network.

mod adaptive_timeout;
mod append;
mod commit;
mod config;
mod configurations;
mod durability;
mod effects;
mod election;
mod event;
#[cfg(feature = "explore")]
mod explore;
mod fault;
mod flow;
mod ids;
mod injected;
mod invariants;
mod lease;
mod log;
mod machine;
mod membership;
mod message;
mod mutant;
mod progress;
mod quiesce;
mod quorum;
mod random;
mod read;
mod reconfigure;
#[cfg(feature = "record")]
mod record;
mod recover;
mod replication;
mod snapshot;
mod timing;
mod transfer;
mod tuning;
mod validate;
mod view;
mod witness;

pub use config::{
    Config, ELECTION_TIMEOUT_NS_MAX, INDEX_MAX, LEASE_MS_MAX, TERM_JUMP_MAX, TERM_MAX, VOTERS_MAX,
};
pub use effects::{Append, Effects, Io, Notice, Origin, ReadGrant, Role, Send};
pub use event::{Event, Fault, Reject, Verdict};
#[cfg(feature = "explore")]
#[doc(hidden)]
pub use explore::{NOW, Timer};
pub use ids::{
    EntryId, EntryKind, EntryMeta, EntryRange, GroupId, Index, IoToken, Mono, NodeId, ReadContext,
    Term,
};
pub use invariants::{Broken, Past};
pub use machine::Core;
pub use membership::{Membership, SnapshotMeta};
pub use message::{AppendOutcome, HardState, Message};
pub use mutant::Mutant;
pub use progress::ProgressState;
#[cfg(feature = "record")]
pub use record::event::RecordedEvent;
#[cfg(feature = "record")]
pub use record::{EVENT_ENTRIES_MAX, IMAGE_ENTRIES_MAX, RecordError, Sink};
pub use recover::{RecoverError, Recovered};
pub use tuning::Tuning;
pub use view::{PeerView, View};
