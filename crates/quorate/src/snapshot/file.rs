//! The file of a snapshot or a backup: a header, the state in checksummed pieces, and the library's
//! own state. The bytes are in `docs/formats/library.md`.
//!
//! The host sends it as a [`View`] of two tables, which are those of earlier releases.

use std::{
    hash::Hasher,
    io::{self, Read},
    ops::{Bound, RangeBounds},
    path::{Path, PathBuf},
    sync::atomic::{AtomicBool, Ordering::Relaxed},
};

use anyhow::ensure;
use bytes::Bytes;
use quorate_engine::{Direction, Error, KeyBounds, Table, View, Visitor};
use quorate_raft::{EntryId, GroupId, Index, Membership, NodeId, Term};
use quorate_vfs::VfsFile;
use siphasher::sip::SipHasher13;

use crate::{
    codec::{Decoder, Encoder, unseal},
    replicated::library_state,
};

/// The table of the snapshot's position and the library's state.
pub(super) const HEAD: Table = Table("head");
/// Stands for [`HEAD`] in a snapshot for a witness, and lacks the sessions.
pub(super) const WITNESS_HEAD: Table = Table("witness");
/// The state machine's bytes, by the number of their piece.
pub(super) const PIECES: Table = Table("pieces");
/// A key of [`HEAD`]: term and index of the last entry.
pub(super) const APPLIED: &[u8] = b"applied";
/// A key of [`HEAD`]: sessions and records.
pub(super) const LIBRARY: &[u8] = b"library";

/// The size of each piece but the last, in bytes.
pub(super) const PIECE_BYTES: usize = 64 << 10;
/// Magic, version, a flag, five numbers and a checksum.
pub(super) const HEADER_BYTES: usize = 8 + 2 + 5 * 8 + SUM_BYTES;
const SUM_BYTES: usize = 4;
const MAGIC: &[u8; 8] = b"QLIBSNAP";
const VERSION: u8 = 1;
/// Precedes a backup's group, which stands in place of a membership. Release 0.1.4 ignores that
/// field of a backup, so it can still restore one.
const GROUP_TAG: &[u8] = b"group";

/// A snapshot's contents other than the state machine's bytes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Head {
    pub(crate) applied: EntryId,
    /// The last index that the state machine was given. The snapshot of an initial state has the
    /// hash of that state here.
    pub(crate) given: u64,
    /// Sessions and records.
    pub(crate) library: Bytes,
    /// The membership at `applied`, if a leader sent this snapshot. The log may not know of it yet.
    pub(crate) installed: Option<Membership>,
    /// The group, if this is a backup.
    pub(crate) backup_of: Option<GroupId>,
    /// `None` also in a backup of release 0.3.0 or earlier.
    pub(crate) stamp: Option<Stamp>,
}

/// Where a backup comes from.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Stamp {
    pub(crate) cluster_id: u64,
    pub(crate) node: NodeId,
    /// The incarnation of the replica, which tells the group's timeline.
    pub(crate) incarnation: u64,
    /// The last entry that it holds, in its state or behind it.
    pub(crate) last: EntryId,
    /// A random number of the call that wrote it along with others; 0 if it was written alone.
    pub(crate) call: u64,
    /// When it was written, in microseconds since 1970. Release 0.4.0 reads no stamp that has it.
    pub(crate) written_at: Option<u64>,
}

impl Stamp {
    fn encode(self, to: &mut Encoder) -> &mut Encoder {
        to.u64(self.cluster_id)
            .u64(self.node.0)
            .u64(self.incarnation)
            .entry(self.last)
            .u64(self.call);
        self.written_at.into_iter().fold(to, Encoder::u64)
    }

    fn decode(from: &mut Decoder<'_>) -> Option<Self> {
        let cluster_id = from.u64()?;
        let node = from.node()?;
        let incarnation = from.u64()?;
        let last = from.entry()?;
        Some(Self {
            cluster_id,
            node,
            incarnation,
            last,
            call: from.u64()?,
            written_at: from.u64(),
        })
    }
}

impl Head {
    /// The header and the trailer of a file; `state_bytes` is `None` if it holds no state.
    pub(super) fn encode(&self, state_bytes: Option<u64>) -> (Vec<u8>, Vec<u8>) {
        let origin = match self.backup_of {
            Some(group) => Encoder::collect(|to| {
                self.stamp.iter().fold(to.raw(GROUP_TAG).u64(group.0), |to, it| it.encode(to))
            }),
            None => self.installed.as_ref().map_or_default(Membership::to_bytes),
        };
        let trailer = Encoder::collect(|to| to.bytes(&self.library).bytes(origin).seal());
        let header = Encoder::collect(|to| {
            to.raw(MAGIC).u8(VERSION).flag(state_bytes.is_some());
            to.u64(self.applied.term.0).u64(self.applied.index.0).u64(self.given);
            to.u64(state_bytes.unwrap_or(0)).u64(trailer.len() as u64).seal()
        });
        (header, trailer)
    }
}

/// The checksum of a piece. It covers the piece's number, so a misplaced piece fails it.
pub(super) fn piece_sum(number: u64, piece: &[u8]) -> [u8; SUM_BYTES] {
    crc32c::crc32c_append(crc32c::crc32c(&number.to_le_bytes()), piece).to_le_bytes()
}

/// A complete file.
#[derive(Debug)]
pub(crate) struct SnapshotFile {
    pub(crate) head: Head,
    /// Whether the file holds the state. If not, the state is on the state machine's own disk.
    pub(crate) has_state: bool,
    pub(crate) state_bytes: u64,
    pub(super) file: Box<dyn VfsFile>,
    pub(crate) path: PathBuf,
    /// A piece could not be read, or has failed its checksum.
    pub(super) is_damaged: AtomicBool,
}

pub(super) fn corrupt(path: &Path, offset: u64, what: &str) -> Error {
    Error::Corrupt { location: path.display().to_string(), offset, what: what.to_owned() }
}

fn read_at(file: &dyn VfsFile, path: &Path, room: &mut [u8], offset: u64) -> Result<(), Error> {
    file.read_exact_at(room, offset).map_err(|source| {
        if source.kind() == io::ErrorKind::UnexpectedEof {
            return corrupt(path, offset, "the file ends too early");
        }
        quorate_vfs::file_error(path, "read", source)
    })
}

impl SnapshotFile {
    /// Reads the header and the trailer of `file`, which is at `path`.
    pub(crate) fn open(file: Box<dyn VfsFile>, path: &Path) -> anyhow::Result<Self> {
        let mut header = [0; HEADER_BYTES];
        read_at(&*file, path, &mut header, 0)?;
        let Some([version, ..]) = header.strip_prefix(MAGIC) else {
            return Err(corrupt(path, 0, "not a snapshot or backup of the library").into());
        };
        ensure!(
            *version <= VERSION,
            "{}: unknown version of the format: it says {version}, and this program reads up to {VERSION}",
            path.display()
        );
        let fields = unseal(&header).and_then(|content| {
            Decoder::whole(content.get(MAGIC.len() + 1..)?, |from| {
                Some((
                    from.flag()?,
                    [from.u64()?, from.u64()?, from.u64()?, from.u64()?, from.u64()?],
                ))
            })
        });
        let (has_state, [term, index, given, state_bytes, trailer_bytes]) =
            fields.ok_or_else(|| corrupt(path, 0, "the header fails its checksum"))?;
        let sums = state_bytes.div_ceil(PIECE_BYTES as u64) * SUM_BYTES as u64;
        let offset = state_bytes.saturating_add(HEADER_BYTES as u64 + sums);
        if offset.checked_add(trailer_bytes) != Some(file.size_bytes()?) {
            return Err(corrupt(path, 0, "the file's length does not match its header").into());
        }
        let mut trailer = vec![0; usize::try_from(trailer_bytes)?];
        read_at(&*file, path, &mut trailer, offset)?;
        let parts = unseal(&trailer)
            .and_then(|it| Decoder::whole(it, |from| Some((from.bytes()?, from.bytes()?))));
        let (library, origin) =
            parts.ok_or_else(|| corrupt(path, offset, "the trailer fails its checksum"))?;
        let backup = origin.strip_prefix(GROUP_TAG).and_then(|fields| {
            Decoder::whole(fields, |from| Some((GroupId(from.u64()?), Stamp::decode(from))))
        });
        let head = Head {
            applied: EntryId { term: Term(term), index: Index(index) },
            given,
            library: Bytes::copy_from_slice(library),
            installed: Membership::from_bytes(origin),
            backup_of: backup.map(|(group, _)| group),
            stamp: backup.and_then(|(_, stamp)| stamp),
        };
        let path = path.to_owned();
        let is_damaged = AtomicBool::new(false);
        Ok(Self { head, has_state, state_bytes, file, path, is_damaged })
    }

    /// Whether it holds the state that its replica began with, before any entry.
    pub(crate) fn is_initial(&self) -> bool {
        self.has_state && self.head.applied.index.0 == 0
    }

    /// Whether it makes a whole state: from the one in it, or from all commands.
    pub(crate) fn replaces_state(&self) -> bool {
        self.has_state || library_state::tail_start(&self.head.library) == Some(0)
    }

    /// The last entry that it holds, in its state or behind it.
    pub(crate) fn last(&self) -> EntryId {
        self.head.stamp.map_or(self.head.applied, |stamp| stamp.last)
    }

    /// Checks every piece, and returns a hash by which the file and its copies are known again.
    pub(crate) fn fingerprint(&self) -> Result<u64, Error> {
        let (header, trailer) = self.head.encode(Some(self.state_bytes));
        let mut hasher = SipHasher13::new_with_keys(self.verify()?.into(), 0);
        hasher.write(&header);
        hasher.write(&trailer);
        Ok(hasher.finish())
    }

    fn pieces(&self) -> u64 {
        self.state_bytes.div_ceil(PIECE_BYTES as u64)
    }

    /// Reads and checks a piece. `room` must be from [`room`].
    fn piece<'r>(&self, number: u64, room: &'r mut [u8]) -> Result<&'r [u8], Error> {
        let left = self.state_bytes - number * PIECE_BYTES as u64;
        let length = usize::try_from(left).map_or(PIECE_BYTES, |left| left.min(PIECE_BYTES));
        let offset = HEADER_BYTES as u64 + number * (PIECE_BYTES + SUM_BYTES) as u64;
        let (room, _) = room.split_at_mut(length + SUM_BYTES);
        read_at(&*self.file, &self.path, room, offset)
            .inspect_err(|_| self.is_damaged.store(true, Relaxed))?;
        let (piece, sum) = room.split_at(length);
        if piece_sum(number, piece) != sum {
            self.is_damaged.store(true, Relaxed);
            return Err(corrupt(&self.path, offset, "a piece fails its checksum"));
        }
        Ok(piece)
    }

    /// Checks every piece, and returns a checksum of them all.
    pub(crate) fn verify(&self) -> Result<u32, Error> {
        let mut room = room();
        (0..self.pieces()).try_fold(0, |all, number| {
            let length = self.piece(number, &mut room)?.len();
            Ok(crc32c::crc32c_append(all, room.get(length..length + SUM_BYTES).unwrap_or_default()))
        })
    }

    /// Lets `read` read the state. A failure of the file counts even if `read` ignores it.
    pub(crate) fn read_state(
        &self,
        read: impl FnOnce(&mut dyn Read) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let mut reader =
            StateReader { file: self, room: room(), unread: 0..0, next: 0, failure: None };
        let outcome = read(&mut reader);
        reader.failure.map_or(outcome, |failure| Err(failure.into()))
    }
}

/// A buffer for a piece and its checksum.
fn room() -> Vec<u8> {
    vec![0; PIECE_BYTES + SUM_BYTES]
}

struct StateReader<'a> {
    file: &'a SnapshotFile,
    room: Vec<u8>,
    unread: std::ops::Range<usize>,
    next: u64,
    failure: Option<Error>,
}

impl Read for StateReader<'_> {
    fn read(&mut self, to: &mut [u8]) -> io::Result<usize> {
        if self.unread.is_empty() && self.next < self.file.pieces() {
            match self.file.piece(self.next, &mut self.room) {
                Ok(piece) => (self.unread, self.next) = (0..piece.len(), self.next + 1),
                Err(error) => return Err(io::Error::other(self.failure.insert(error).to_string())),
            }
        }
        let count = self.room.get(self.unread.clone()).unwrap_or_default().read(to)?;
        self.unread.start += count;
        Ok(count)
    }
}

impl View for SnapshotFile {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, Error> {
        let range = (Bound::Included(key), Bound::Included(key));
        let mut found = None;
        self.scan(table, range, Direction::Forward, &mut |_, value| {
            found = Some(Bytes::copy_from_slice(value));
            std::ops::ControlFlow::Break(())
        })?;
        Ok(found)
    }

    fn scan(
        &self,
        table: Table,
        range: KeyBounds<'_>,
        direction: Direction,
        visit: &mut Visitor<'_>,
    ) -> Result<(), Error> {
        let has = |key: &[u8]| RangeBounds::<[u8]>::contains(&range, key);
        if table == HEAD || table == WITNESS_HEAD {
            let mut library = self.head.library.clone();
            if table == WITNESS_HEAD {
                let stripped = library_state::for_witness(&library);
                library = stripped.map_err(|why| corrupt(&self.path, 0, &why.to_string()))?.into();
            }
            let EntryId { term, index } = self.head.applied;
            let applied = Encoder::collect(|to| to.u64(term.0).u64(index.0));
            let pairs = [(APPLIED, &*applied), (LIBRARY, &*library)];
            let mut pairs = pairs.into_iter().filter(|(key, _)| has(key));
            while let Some((key, value)) = direction.next(&mut pairs)
                && visit(key, value).is_continue()
            {}
        } else if table == PIECES {
            let first = match range.0 {
                Bound::Included(key) | Bound::Excluded(key) => key.try_into().ok(),
                Bound::Unbounded => None,
            };
            let numbers = first.map_or(0, u64::from_be_bytes)..self.pieces();
            let mut numbers = numbers.filter(|it| has(&it.to_be_bytes()));
            let mut room = room();
            while let Some(number) = direction.next(&mut numbers)
                && visit(&number.to_be_bytes(), self.piece(number, &mut room)?).is_continue()
            {
            }
        }
        Ok(())
    }
}
