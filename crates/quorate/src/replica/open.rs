//! The start of a member, whatever its directory holds.

use std::path::PathBuf;

use quorate_host::DataDirError;
use quorate_vfs::RealVfs;

use super::Replica;
use crate::{
    Config, FatalError, FatalKind, Hosted, Machine, Member, RestoreOptions, StateMachine, Witness,
    jobs::JobPool, startup, threads,
};

/// The operator's intent for one start of a member. Take it from a command or a flag, with
/// [`Resume`](Self::Resume) as the default: the rest of the program is the same at every start.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub enum Start {
    /// Goes on from the directory. With an empty one the member joins its cluster, if that has
    /// [added](Member::add_voter) or [replaced](Member::replace_member) it, and fails otherwise.
    #[default]
    Resume,
    /// Bootstraps the cluster, at the first start of each [initial member](Config::founder). A
    /// directory that holds a member is resumed, with a warning in the log. A member that joins
    /// ignores it.
    ///
    /// Do not leave it on, since a lost disk is empty too. Initial members that have lost theirs,
    /// and reach no other initial member, would begin a second cluster. They end when the old one
    /// calls, and the commands that they acknowledged until then are not in it.
    Found,
    /// Bootstraps a new cluster from a backup: the directory of [`Member::backup_all`], or the file
    /// of [`Member::backup`]. Give every initial member the same backup, options and list of
    /// initial members; several need [`RestoreOptions::began_at`]. Every initial member gets every
    /// group.
    ///
    /// A directory that holds a member is refused. So repeat an interrupted restore, but
    /// [resume](Self::Resume) one that was complete when the start failed.
    Restore(PathBuf, RestoreOptions),
    /// Makes this member the only one of a new cluster, with all the data in its directory. Use it
    /// when a majority is permanently lost; commands that never reached this member are lost too.
    /// Members of the old cluster are refused from then on; add new ones.
    ///
    /// The indexes of all groups go on from the time of day, in microseconds since 1970, so they
    /// are above those of the old cluster, and of any survivor that was forced earlier.
    ///
    /// The start either forces or fails. It fails with an empty directory, and if the previous
    /// start had it too and members were added since: an option that is left on never splits a
    /// cluster.
    Force,
}

impl Config {
    /// Starts the member: recovers its directory, listens for peers, and runs in the background.
    /// `machine` is the state machine before any command, or one on disk as it was left. At a
    /// cluster's first start it may hold a service's existing data, which every founder must have
    /// too, and which later members get from the cluster.
    ///
    /// # Errors
    /// The directory is damaged, in use or another member's, the address cannot be bound, a setting
    /// is invalid, or `start` does not fit. A failed bootstrap does not claim the directory.
    ///
    /// # Cancel safety
    /// If the future is dropped, the start is completed and the member is stopped again. The
    /// directory is in use until then.
    pub async fn open<M: Machine>(
        self,
        start: Start,
        machine: M,
    ) -> Result<Replica<M>, FatalError> {
        self.open_member(start, Hosted::new(machine)).await.map(Replica)
    }

    /// As [`open`](Self::open), for a member that was [added as a witness](Member::add_witness).
    pub async fn open_witness(self) -> Result<Member<Witness>, FatalError> {
        self.open_member(Start::Resume, Witness).await
    }

    async fn open_member<M: StateMachine>(
        self,
        start: Start,
        machine: M,
    ) -> Result<Member<M>, FatalError> {
        let open = move || threads::start(&self.prepare(start)?, machine);
        threads::unblock(&JobPool::default(), "start", open).await.map_err(FatalError::new)
    }

    fn prepare(self, start: Start) -> anyhow::Result<Self> {
        match start {
            Start::Resume => Ok(self),
            Start::Found => {
                if self.seeds.is_none() && startup::is_used(&RealVfs, &self) {
                    tracing::warn!(
                        "the cluster is bootstrapped already: use `Start::Resume`, or a lost disk \
                         may bootstrap a second one"
                    );
                }
                Ok(self.allowing_bootstrap())
            }
            Start::Restore(backup, options) => match startup::restore(&self, &backup, options) {
                Err(error) if matches!(error.downcast_ref(), Some(DataDirError::NotEmpty(_))) => {
                    Err(error.context("use `Start::Resume`, or restore into an empty directory"))
                }
                outcome => outcome.map(|()| self),
            },
            Start::Force => {
                anyhow::ensure!(
                    startup::is_used(&RealVfs, &self),
                    FatalKind::Config.error(format!(
                        "no cluster is forced: {} holds no member. Force a survivor that has its \
                         directory. A new member joins with `Start::Resume`, and a new cluster is \
                         opened once with `Start::Found`",
                        self.data_dir.display()
                    ))
                );
                Ok(self.forcing())
            }
        }
    }
}
