//! The state with which a state machine begins: its fingerprint, and the snapshot of index 0 that
//! keeps the first group's across restarts.

use std::{
    hash::Hasher,
    io::{self, Write},
    sync::atomic::Ordering::SeqCst,
};

use anyhow::Context;
use siphasher::sip::SipHasher13;

use super::Replicated;
use crate::{
    StateMachine,
    codec::{Decoder, Encoder},
    fatal::catch,
    machine::TypedState,
    process::Beginning,
    snapshot::{Head, Pace, SnapshotFile, write_frozen},
};

/// The hashes by which members compare their initial states.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Fingerprint {
    /// Of the snapshot's bytes.
    pub(crate) bytes: u64,
    /// Of the data in any order of a `HashMap`, which differs between processes. Of a stream, only
    /// the counts of its bytes' values are known to be the same.
    pub(crate) content: u64,
    /// Of the state machine's type, size and version. Another release of a program may write other
    /// bytes for the same data.
    pub(crate) program: u64,
}

impl Fingerprint {
    pub(crate) fn encode(self, to: &mut Encoder) -> &mut Encoder {
        to.u64(self.bytes).u64(self.content).u64(self.program)
    }

    pub(crate) fn decode(from: &mut Decoder<'_>) -> Option<Self> {
        Some(Self { bytes: from.u64()?, content: from.u64()?, program: from.u64()? })
    }
}

/// Hashes a stream, and counts each value of its bytes.
struct Tally(SipHasher13, [u64; 256]);

impl Write for Tally {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.write(bytes);
        for byte in bytes {
            if let Some(count) = self.1.get_mut(usize::from(*byte)) {
                *count += 1;
            }
        }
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
    pub(super) fn begin(&mut self) -> anyhow::Result<()> {
        let newest = self.state.group.store.newest_file();
        let is_initial = |file: &&SnapshotFile| file.has_state && file.head.applied.index.0 == 0;
        let recorded = newest.as_deref().filter(is_initial).filter(|_| !self.is_on_disk);
        if let Some(file) = newest.as_deref().filter(|_| recorded.is_none()) {
            self.become_file(file)?;
        }
        let index = self.applied.index.0.max(self.state.position.lock().on_disk);
        if index > 0 || self.state.group.replica.host.identity.me.is_witness() {
            self.state.group.begin_with(Beginning::Later(index));
            return Ok(());
        }
        let mut own = self.fingerprint();
        if self.state.group.log_end.load(SeqCst) == 0 {
            self.record(own)?;
        } else if let Some(file) =
            recorded.filter(|it| own.is_none_or(|own| own.bytes != it.head.given))
        {
            self.become_file(file).with_context(|| {
                format!(
                    "restore the state that the member began with. If the program passes that \
                     state itself, remove {}",
                    file.path.display()
                )
            })?;
            own = self.fingerprint();
        }
        self.state.group.begin_with(Beginning::Initial(own));
        Ok(())
    }

    /// `None` if the state has no snapshot. The first regular one then reports why.
    fn fingerprint(&self) -> Option<Fingerprint> {
        let mut tally = Tally(SipHasher13::new(), [0; 256]);
        let (_, state) = self.state.freeze().ok()?;
        let typed = catch(|| Ok(state.typed().and_then(TypedState::content_hash))).ok()?;
        write_frozen(state, &mut tally).ok()?;
        let version = self.state.machine().ok()?.read().declared_version();
        let name = std::any::type_name::<M>();
        Some(Fingerprint {
            bytes: tally.0.finish(),
            content: typed.unwrap_or_else(|| hash(|to| tally.1.into_iter().fold(to, Encoder::u64))),
            program: hash(|to| to.bytes(name).u64(size_of::<M>() as u64).u64(version.into())),
        })
    }

    /// Saves the first group's state in memory, so that later starts need not pass it again. A
    /// factory gives a further group's at each start.
    fn record(&self, own: Option<Fingerprint>) -> anyhow::Result<()> {
        let group = &self.state.group;
        let Some(own) = own.filter(|_| group.is_first() && !self.is_on_disk) else { return Ok(()) };
        let (head, state) = self.state.freeze()?;
        self.bear(group.store.save(Head { given: own.bytes, ..head }, Some(state), Pace::Full))
    }
}
