//! The calls that `Config::open` replaces.

use std::path::{Path, PathBuf};

use crate::{Config, FatalError, Member, RestoreOptions, StateMachine, startup, threads};

impl Config {
    /// As [`founder`](Self::founder), but every empty directory counts as
    /// [bootstrapped](Self::bootstrap). Initial members that have lost their disks, and reach no
    /// other initial member, therefore begin a second cluster. They end when a member of the old
    /// one calls, and the commands that they acknowledged until then are not in the old cluster.
    #[deprecated = "takes a lost disk for a first start: a replaced initial member that reaches no \
                    other bootstraps a second cluster, and the commands that it acknowledges there \
                    are lost. Use `Config::founder`, and `Start::Found` only once"]
    #[cfg_attr(not(quorate_api), doc(hidden))]
    pub fn new<A: Into<String>>(
        data_dir: impl Into<PathBuf>,
        me: u64,
        members: impl IntoIterator<Item = (u64, A)>,
    ) -> Self {
        Self::founder(data_dir, me, members).allowing_bootstrap()
    }

    /// Creates the directory of an [initial member](Self::founder), so that its next
    /// [start](Self::start) begins the cluster. Call it once in the cluster's life on each initial
    /// member, on an operator's command. Never call it because the directory is empty: so is that
    /// of a lost disk.
    ///
    /// # Errors
    /// A member has run in the directory, a setting is invalid, or the disk failed.
    #[cfg_attr(not(quorate_api), doc(hidden))]
    #[deprecated = "use `Config::open` with `Start::Found`"]
    pub fn bootstrap(&self) -> Result<(), FatalError> {
        startup::bootstrap(self).map_err(FatalError::new)
    }

    /// Makes this member the only one of a new cluster, with all the data in its directory. Use it
    /// when a majority is permanently lost; commands that never reached this member are lost too.
    /// Members of the old cluster are refused from then on; add new ones.
    ///
    /// It has no effect if the previous start had it too. Remove it once the member runs.
    #[must_use]
    #[cfg_attr(not(quorate_api), doc(hidden))]
    #[deprecated = "use `Config::open` with `Start::Force`"]
    pub fn force_new_cluster(self) -> Self {
        self.forcing()
    }

    /// Fills the empty directory of an initial member of a new cluster from a backup: the file of
    /// [`Member::backup`], or the directory of [`Member::backup_all`]. Do this on every initial
    /// member in place of [`bootstrap`](Self::bootstrap), with the same backup, options and list of
    /// initial members, and then [start](Self::start) them. Every initial member gets every group.
    ///
    /// Several initial members need [`RestoreOptions::began_at`]. Indexes go on from that time,
    /// above all that the backup's cluster and earlier restores gave out.
    ///
    /// # Errors
    /// The backup is damaged, lacks a group or has one under another's name; the time is missing or
    /// not recent; the directory holds a member; the disk failed. An interrupted restore can be run
    /// again.
    #[cfg_attr(not(quorate_api), doc(hidden))]
    #[deprecated = "use `Config::open` with `Start::Restore`"]
    pub fn restore(
        &self,
        backup: impl AsRef<Path>,
        options: RestoreOptions,
    ) -> Result<(), FatalError> {
        startup::restore(self, backup.as_ref(), options).map_err(FatalError::new)
    }

    /// As [`restore`](Self::restore), but several initial members need no common time. Their
    /// indexes then depend on the backup alone, so two restores give out the same ones, and two of
    /// one backup have the same cluster id.
    ///
    /// # Errors
    /// Those of `restore`, except for the time.
    #[deprecated = "a second restore of several founders repeats indexes: use `Start::Restore`"]
    #[cfg_attr(not(quorate_api), doc(hidden))]
    pub fn restore_backup(&self, backup: impl AsRef<Path>) -> Result<(), FatalError> {
        self.restore(backup, RestoreOptions::lenient())
    }

    /// Starts the member: recovers its directory, listens for peers, and runs in the background.
    /// `machine` is the state machine in its initial state, before any command.
    ///
    /// # Errors
    /// The directory is damaged, in use or another member's, the address cannot be bound, or a
    /// setting is invalid. A failed first start does not claim the directory.
    #[cfg_attr(not(quorate_api), doc(hidden))]
    #[deprecated = "use `Config::open`"]
    pub fn start<M: StateMachine>(self, machine: M) -> Result<Member<M>, FatalError> {
        threads::start(&self, machine).map_err(FatalError::new)
    }

    /// As [`start`](Self::start), without blocking the executor.
    ///
    /// # Cancel safety
    /// If the future is dropped, the start is completed and the member is stopped again. The
    /// directory is in use until then.
    #[cfg_attr(not(quorate_api), doc(hidden))]
    #[deprecated = "use `Config::open`"]
    pub async fn start_async<M: StateMachine>(self, machine: M) -> Result<Member<M>, FatalError> {
        let start = move || threads::start(&self, machine);
        threads::unblock(&crate::jobs::JobPool::default(), "start", start)
            .await
            .map_err(FatalError::new)
    }
}
