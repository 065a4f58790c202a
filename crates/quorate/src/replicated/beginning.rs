//! The state with which a state machine begins: its fingerprint, and the snapshot of index 0 that
//! keeps it across restarts and in copies.

use std::{
    hash::Hasher,
    io::{self, Write},
    sync::{Arc, atomic::Ordering::SeqCst},
};

use anyhow::Context;
use quorate_raft::Index;
use siphasher::sip::SipHasher13;

use super::Replicated;
use crate::{
    FatalKind, FrozenState, StateMachine,
    codec::{Decoder, Encoder},
    fatal::catch,
    machine::ContentHashes,
    process::{Beginning, Process},
    snapshot::{Head, Pace, SnapshotFile, Unsaved, write_frozen},
};

#[cfg(test)]
#[cfg(feature = "serde")]
mod tests;

const NO_COPY: &str = "the state machine's present state is to be replaced, and cannot be copied \
    first. Make room, move its files away, or give the copy up with \
    `Config::keep_set_aside(Duration::ZERO)`";

/// Two streams of the same data may differ by so many bytes, as by the digits of a time.
const STREAM_SLACK_BYTES: u64 = 16;

/// The facts by which members compare their initial states.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Fingerprint {
    /// The hash of a typed state in any order of its maps, or of a stream's bytes.
    pub(crate) whole: u64,
    /// The hash of a typed state's lists, sets and maps.
    pub(crate) collections: u64,
    /// The length of a stream.
    pub(crate) stream_bytes: u64,
    /// The hash of the state machine's type, size and version. Another release of a program may
    /// write other bytes for the same data.
    pub(crate) program: u64,
}

impl Fingerprint {
    /// `None` if the state cannot be written.
    pub(crate) fn of(state: FrozenState, program: u64) -> Option<Self> {
        if let Some(typed) = state.typed() {
            let ContentHashes { whole, collections } =
                catch(|| Ok(typed.content_hashes())).ok()??;
            return Some(Self { whole, collections, stream_bytes: 0, program });
        }
        let mut tally = Tally(SipHasher13::new(), 0);
        write_frozen(state, &mut tally).ok()?;
        Some(Self { whole: tally.0.finish(), collections: 0, stream_bytes: tally.1, program })
    }

    /// Whether the states differ by more than a start time or a member's id would explain.
    pub(crate) fn has_other_data_than(self, other: Self) -> bool {
        self.program == other.program
            && (self.collections != other.collections
                || self.stream_bytes.abs_diff(other.stream_bytes) > STREAM_SLACK_BYTES)
    }

    pub(crate) fn encode(self, to: &mut Encoder) -> &mut Encoder {
        to.u64(self.whole).u64(self.collections).u64(self.stream_bytes).u64(self.program)
    }

    pub(crate) fn decode(from: &mut Decoder<'_>) -> Option<Self> {
        Some(Self {
            whole: from.u64()?,
            collections: from.u64()?,
            stream_bytes: from.u64()?,
            program: from.u64()?,
        })
    }
}

/// Hashes a stream, and counts its bytes.
struct Tally(SipHasher13, u64);

impl Write for Tally {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.write(bytes);
        self.1 += bytes.len() as u64;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn hash(write: impl FnOnce(&mut Encoder) -> &mut Encoder) -> u64 {
    SipHasher13::new().hash(&Encoder::collect(write))
}

impl<M: StateMachine> Replicated<M> {
    /// Restores the newest snapshot, and tells the group what the state begins with.
    pub(super) fn begin(&mut self, process: &Process) -> anyhow::Result<()> {
        let newest = self.state.group.store.newest_file();
        if let Some(file) = newest.as_deref().filter(|it| !it.is_initial()) {
            self.check_given_state()?;
            self.become_file(file)?;
        }
        let group = Arc::clone(&self.state.group);
        let index = self.state_index();
        if index > 0 || group.replica.host.identity.me.is_witness() {
            group.begin_with(Beginning::Later(index));
            return Ok(());
        }
        let mut own = self.fingerprint();
        let is_new = group.log_end.load(SeqCst).max(group.reached.load(SeqCst)) == 0;
        match (newest.filter(|it| it.is_initial()), group.store.unsaved()) {
            (Some(file), _) if own.is_some_and(|own| own.whole == file.head.given) => {}
            (Some(file), _) if !is_new || self.resumes_founding(process) => {
                self.return_to(&file)?;
                own = self.fingerprint();
            }
            (None, Some(Unsaved::Began(first))) if !is_new => self.check_unsaved(first, own)?,
            (None, None) if !is_new => {}
            _ => self.record(own)?,
        }
        group.begin_with(Beginning::Initial(own));
        Ok(())
    }

    /// The last entry that has reached the state; 0 if none has.
    fn state_index(&self) -> u64 {
        let applied = self.state.group.store.past_base(self.applied.index.0);
        applied.max(self.state.position.lock().on_disk)
    }

    /// Whether this is a founder without entries that is to go on with the state it has saved. Only
    /// `Start::Found`, or a new state machine after a refusal, brings another.
    fn resumes_founding(&self, process: &Process) -> bool {
        let group = &self.state.group;
        if group.is_first() {
            return process.config.seeds.is_none() && !process.config.founds_implicitly;
        }
        group.is_member() && !group.is_refused()
    }

    /// Before a forced snapshot's commands are applied to the state that the program has passed,
    /// checks or records that state.
    fn check_given_state(&self) -> anyhow::Result<()> {
        let store = &self.state.group.store;
        match store.unsaved().filter(|_| self.state.position.lock().on_disk == 0) {
            Some(Unsaved::Began(first)) => self.check_unsaved(first, self.fingerprint()),
            Some(Unsaved::Awaited) => store.note_unsaved(Unsaved::Began(self.fingerprint())),
            None => Ok(()),
        }
    }

    /// Copies the state on disk, which has applied `index`, before a start overwrites it.
    pub(super) fn keep_on_disk(&self, process: &Process, index: u64) -> anyhow::Result<()> {
        if index == 0 {
            return self.demand_copy(self.keep_unapplied());
        }
        let id = self.state.group.replica.group;
        let frozen = self.state.freeze_within(Index(index));
        let kept = frozen.and_then(|(_, state, _)| process.keep_overwritten(id, state));
        self.demand_copy(kept.map(drop))
    }

    /// Copies a state that no entry has reached, before a leader's snapshot replaces it.
    pub(super) fn keep_before_install(&self) -> anyhow::Result<()> {
        let group = &self.state.group;
        let host = &group.replica.host;
        if self.state_index() > 0 || host.identity.me.is_witness() {
            return Ok(());
        }
        if let Some(file) = group.store.newest_file().filter(|it| it.is_initial()) {
            return self.demand_copy(group.store.keep_initial(host, &file));
        }
        let kept = self.keep_unapplied();
        // The program still has the source of a state in memory that no snapshot can hold.
        if self.is_on_disk { self.demand_copy(kept) } else { Ok(()) }
    }

    fn keep_unapplied(&self) -> anyhow::Result<()> {
        let group = &self.state.group;
        let freeze = || Ok(self.state.freeze()?.1);
        group.store.keep_unapplied(&group.replica.host, group.replica.group, freeze)
    }

    fn demand_copy(&self, kept: anyhow::Result<()>) -> anyhow::Result<()> {
        if self.needs_copies { kept.context(NO_COPY) } else { Ok(()) }
    }

    /// Replaces the state that the program has passed with the initial one in `file`.
    fn return_to(&self, file: &SnapshotFile) -> anyhow::Result<()> {
        let restore = || {
            if self.is_on_disk {
                self.demand_copy(self.keep_unapplied())?;
            }
            let _watched = self.state.group.watchdog.watch();
            self.state.restore(file)
        };
        restore().with_context(|| {
            format!(
                "restore the state that the member began with. If the program passes that state \
                 itself, remove {}",
                file.path.display()
            )
        })
    }

    /// Checks that the program has passed the `first` state again, since no file holds it.
    fn check_unsaved(
        &self,
        first: Option<Fingerprint>,
        own: Option<Fingerprint>,
    ) -> anyhow::Result<()> {
        let group = &self.state.group;
        let Some((first, own)) = first.zip(own) else { return Ok(()) };
        anyhow::ensure!(
            !own.has_other_data_than(first),
            FatalKind::Mismatch.error(format!(
                "group {} began with other data than its state machine has now, and no snapshot \
                 holds that data. Pass it again or, to go on without it, remove {}",
                group.replica.group.0,
                group.store.unsaved_path().display()
            ))
        );
        group.snapshot_wanted.fetch_max(1, SeqCst);
        Ok(())
    }

    /// `None` if the state has no snapshot. The first regular one then reports why.
    fn fingerprint(&self) -> Option<Fingerprint> {
        let (_, state) = self.state.freeze().ok()?;
        let version = self.state.machine().ok()?.read().declared_version();
        let name = std::any::type_name::<M>();
        let program = hash(|to| to.bytes(name).u64(size_of::<M>() as u64).u64(version.into()));
        Fingerprint::of(state, program)
    }

    /// Saves the state, so that neither a later start nor a copy of the log lacks it. If that
    /// fails, it records the lack.
    fn record(&self, own: Option<Fingerprint>) -> anyhow::Result<()> {
        let store = &self.state.group.store;
        store.forget_initial(&self.state.group.replica.host)?;
        if let Some(own) = own {
            let (head, state) = self.state.freeze()?;
            self.bear(store.save(Head { given: own.whole, ..head }, Some(state), Pace::Full))?;
        }
        if store.newest_file().is_none() {
            store.note_unsaved(Unsaved::Began(own))?;
        }
        Ok(())
    }
}
