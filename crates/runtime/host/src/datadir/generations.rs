//! The file `generation`: how far this directory has come, and how far each peer's had.
//!
//! A copy of a directory has the same ids as the original. But the original goes on counting, and
//! its peers remember the count. Each start draws a number too, so a copy that is started again and
//! again does not pass for the original. `docs/formats/generations.md` has the layout.

use std::{collections::BTreeMap, io, path::Path};

use bytes::{Buf, BufMut};
use quorate_raft::NodeId;
use quorate_vfs::{Vfs, read_at_most, unreadable_at, write_durably};
use siphasher::sip::SipHasher24;

use super::DataDirError;

const FILE: &str = "generation";
const MAGIC: &[u8; 8] = b"QLIBGENS";
/// Begins a file that also has a secret, and the MACs of the peers' generations.
const MAGIC_WITH_MACS: &[u8; 8] = b"QMACGENS";
const VERSION: u8 = 1;
/// The number of starts that a directory remembers, of itself and of each peer.
pub(crate) const STARTS_KEPT: usize = 64;
/// The most bytes read from the file, which is more than all members' generations need.
const GENERATIONS_READ_BYTES: usize = 1 << 20;

/// A point in the life of a directory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Generation {
    /// Counts the starts, from 1.
    start: u64,
    /// The upper half is drawn at that start. The lower half is the mark of the logs as they were
    /// then.
    nonce: u64,
    /// Counts the intervals since then in which the log was written, from its first new entry on.
    pub(crate) step: u64,
    /// Proves to the directory that it has been here; 0 if there is no proof. It is no part of
    /// the generation's encoding.
    pub(crate) mac: u64,
}

impl Generation {
    /// The nonce of a start that has drawn `random`, and has found logs with this mark.
    pub(crate) fn nonce(random: u64, mark: u32) -> u64 {
        random << u32::BITS | u64::from(mark)
    }

    /// The mark of the logs at the start.
    #[expect(clippy::cast_possible_truncation, reason = "the lower half is meant")]
    pub(crate) fn mark(self) -> u32 {
        self.nonce as u32
    }

    pub(crate) fn is_same_start(self, other: Self) -> bool {
        (self.start, self.nonce) == (other.start, other.nonce)
    }

    /// Whether a directory with these `starts`, oldest first, has been at this point. A start that
    /// is too old to be listed counts as passed.
    pub(crate) fn is_within(self, starts: &[Self]) -> bool {
        starts.first().is_some_and(|oldest| self.start < oldest.start)
            || starts.iter().any(|it| it.is_same_start(self) && it.step >= self.step)
    }

    pub(crate) fn encode(self, to: &mut Vec<u8>) {
        for number in [self.start, self.nonce, self.step] {
            to.put_u64_le(number);
        }
    }

    pub(crate) fn decode(from: &mut &[u8]) -> Option<Self> {
        Some(Self { start: take_u64(from)?, nonce: take_u64(from)?, step: take_u64(from)?, mac: 0 })
    }

    pub(crate) fn encode_list(list: &[Self], to: &mut Vec<u8>) {
        to.put_u64_le(list.len() as u64);
        for generation in list {
            generation.encode(to);
        }
    }

    /// Nothing is reserved for the announced length, so memory follows the input.
    pub(crate) fn decode_list(from: &mut &[u8]) -> Option<Vec<Self>> {
        (0..take_u64(from)?).map(|_| Self::decode(from)).collect()
    }
}

fn take_u64(from: &mut &[u8]) -> Option<u64> {
    from.try_get_u64_le().ok()
}

/// The ids of the cluster, the member and the directory. A file with other ids is left from before
/// a replacement, a restore or a forced cluster.
pub(crate) type OwnerIds = [u64; 3];

/// The file's content.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Generations {
    /// The last generation of each start, oldest first.
    pub(crate) own: Vec<Generation>,
    /// The same of each peer, as it has shown them last.
    pub(crate) peers: BTreeMap<NodeId, Vec<Generation>>,
    /// The evidence that this directory is an old copy; empty if there is none.
    pub(crate) evidence: String,
    /// The key of the own generations' MACs, which never leaves the directory. Only a member whose
    /// peers may lie draws one.
    pub(crate) secret: Option<[u64; 2]>,
}

impl Generations {
    /// Empty in a directory that is new, of an earlier release, or of another owner.
    pub(crate) fn read(vfs: &dyn Vfs, dir: &Path, owner: OwnerIds) -> Result<Self, DataDirError> {
        let path = dir.join(FILE);
        let bytes = match read_at_most(vfs, &path, GENERATIONS_READ_BYTES) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Self::default()),
            Err(error) if unreadable_at(&error).is_some() => {
                return Err(DataDirError::GenerationsCorrupt(path));
            }
            read => read.map_err(DataDirError::io("read", &path))?,
        };
        let rest = bytes.strip_prefix(MAGIC).or_else(|| bytes.strip_prefix(MAGIC_WITH_MACS));
        let version = *rest.and_then(<[u8]>::first).unwrap_or(&VERSION);
        if version > VERSION {
            let found = version.into();
            let known = VERSION.into();
            return Err(DataDirError::UnknownVersion { path, offset: MAGIC.len(), found, known });
        }
        let (ids, found) = Self::decode(&bytes).ok_or(DataDirError::GenerationsCorrupt(path))?;
        Ok(if ids == owner { found } else { Self::default() })
    }

    fn decode(bytes: &[u8]) -> Option<(OwnerIds, Self)> {
        let (content, sum) = bytes.split_last_chunk()?;
        if crc32c::crc32c(content) != u32::from_le_bytes(*sum) {
            return None;
        }
        let from = &mut content.get(MAGIC.len() + 1..)?;
        let ids = [take_u64(from)?, take_u64(from)?, take_u64(from)?];
        let has_macs = content.starts_with(MAGIC_WITH_MACS);
        let secret = if has_macs { Some([take_u64(from)?, take_u64(from)?]) } else { None };
        let own = Generation::decode_list(from)?;
        let mut peers = BTreeMap::<NodeId, Vec<Generation>>::new();
        for _ in 0..take_u64(from)? {
            let peer = NodeId(take_u64(from)?);
            let generation = Generation::decode(from)?;
            let mac = if has_macs { take_u64(from)? } else { 0 };
            peers.entry(peer).or_default().push(Generation { mac, ..generation });
        }
        let is_whole = take_u64(from)? == from.len() as u64;
        let evidence = str::from_utf8(from).ok()?.to_owned();
        is_whole.then_some((ids, Self { own, peers, evidence, secret }))
    }

    /// Replaces the file atomically and durably.
    pub(crate) fn write(
        &self,
        vfs: &dyn Vfs,
        dir: &Path,
        owner: OwnerIds,
    ) -> Result<(), DataDirError> {
        let magic = if self.secret.is_some() { MAGIC_WITH_MACS } else { MAGIC };
        let mut bytes = magic.to_vec();
        bytes.put_u8(VERSION);
        for number in owner.into_iter().chain(self.secret.into_iter().flatten()) {
            bytes.put_u64_le(number);
        }
        Generation::encode_list(&self.own, &mut bytes);
        let of_peers =
            self.peers.iter().flat_map(|(node, all)| all.iter().map(move |it| (node, it)));
        bytes.put_u64_le(of_peers.clone().count() as u64);
        for (node, generation) in of_peers {
            bytes.put_u64_le(node.0);
            generation.encode(&mut bytes);
            if self.secret.is_some() {
                bytes.put_u64_le(generation.mac);
            }
        }
        bytes.put_u64_le(self.evidence.len() as u64);
        bytes.put_slice(self.evidence.as_bytes());
        bytes.put_u32_le(crc32c::crc32c(&bytes));
        let path = dir.join(FILE);
        write_durably(vfs, &path, &bytes).map_err(DataDirError::io("write", &path))
    }

    pub(crate) fn current(&self) -> Generation {
        self.own.last().copied().unwrap_or_default()
    }

    /// The MAC of one of this directory's generations; `None` without a secret.
    pub(crate) fn mac(&self, generation: Generation) -> Option<u64> {
        let [low, high] = self.secret?;
        let mut bytes = Vec::new();
        generation.encode(&mut bytes);
        Some(SipHasher24::new_with_keys(low, high).hash(&bytes))
    }

    /// Counts `adopted` as reached, and goes on in a start whose number is above theirs.
    pub(crate) fn adopt(&mut self, adopted: &[Generation]) {
        let nonce = self.current().nonce.wrapping_add(1 << u32::BITS);
        for later in adopted {
            if !later.is_within(&self.own) {
                self.own.retain(|it| !it.is_same_start(*later));
                self.own.push(Generation { mac: 0, ..*later });
            }
        }
        self.own.sort_by_key(|it| it.start);
        self.begin(nonce);
    }

    /// Counts a start.
    pub(crate) fn begin(&mut self, nonce: u64) {
        let start = self.current().start.saturating_add(1);
        self.own.push(Generation { start, nonce, step: 0, mac: 0 });
        self.own.drain(..self.own.len().saturating_sub(STARTS_KEPT));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copy_lacks_later_steps_and_starts_however_often_it_starts() {
        let mut original = Generations::default();
        original.begin(1);
        let mut copy = original.clone();
        let shared = original.current();
        original.own[0].step += 1;
        let stepped = original.current();
        original.begin(2);
        for nonce in 10..20 {
            copy.begin(nonce);
            assert!(shared.is_within(&copy.own));
            for later in [stepped, original.current()] {
                assert!(later.is_within(&original.own) && !later.is_within(&copy.own));
            }
        }
    }

    #[test]
    fn peer_that_missed_many_starts_accuses_no_directory() {
        let mut directory = Generations::default();
        directory.begin(0);
        let known = directory.current();
        (1..200).for_each(|nonce| directory.begin(nonce));
        assert_eq!(directory.own.len(), STARTS_KEPT);
        assert!(known.is_within(&directory.own));
    }

    /// Release 0.6.0 keeps the last generation of each peer.
    #[test]
    fn starts_of_a_peer_are_stored_oldest_first() {
        let vfs = quorate_vfs::MemoryVfs::new();
        let dir = Path::new("data");
        let numbers = [7_u64, 8, 9, 0, 2, 3, 1, 5, 0, 3, 2, 6, 0, 0].map(u64::to_le_bytes);
        let mut bytes = [&b"QLIBGENS\x01"[..], &numbers.concat()].concat();
        bytes.extend(crc32c::crc32c(&bytes).to_le_bytes());
        let mut peer = Generations::default();
        peer.begin(5);
        peer.begin(6);
        let content = Generations { peers: [(NodeId(3), peer.own)].into(), ..Default::default() };
        vfs.create_dir_all(dir).unwrap();
        content.write(&vfs, dir, [7, 8, 9]).unwrap();
        assert_eq!(read_at_most(&vfs, &dir.join(FILE), 999).unwrap(), bytes);
        assert_eq!(Generations::read(&vfs, dir, [7, 8, 9]).unwrap(), content);
    }

    #[test]
    fn file_with_a_secret_has_its_documented_layout() {
        let vfs = quorate_vfs::MemoryVfs::new();
        let dir = Path::new("data");
        let numbers = [7_u64, 8, 9, 3, 4, 1, 1, 5, 0, 1, 2, 1, 5, 0, 6, 0].map(u64::to_le_bytes);
        let mut bytes = [&b"QMACGENS\x01"[..], &numbers.concat()].concat();
        bytes.extend(crc32c::crc32c(&bytes).to_le_bytes());
        let mut content = Generations { secret: Some([3, 4]), ..Generations::default() };
        content.begin(5);
        content.peers.insert(NodeId(2), vec![Generation { mac: 6, ..content.current() }]);
        vfs.create_dir_all(dir).unwrap();
        content.write(&vfs, dir, [7, 8, 9]).unwrap();
        assert_eq!(read_at_most(&vfs, &dir.join(FILE), 999).unwrap(), bytes);
        assert_eq!(Generations::read(&vfs, dir, [7, 8, 9]).unwrap(), content);
        let other = Generations { secret: Some([3, 5]), ..Generations::default() };
        assert_ne!(other.mac(content.current()), content.mac(content.current()));
    }

    /// The layout that the library has written since release 0.3.0.
    #[test]
    fn file_has_the_released_layout_and_counts_only_for_its_owner() {
        let vfs = quorate_vfs::MemoryVfs::new();
        let dir = Path::new("data");
        let numbers = [7_u64, 8, 9, 1, 1, 5, 0, 1, 2, 1, 5, 0, 2].map(u64::to_le_bytes).concat();
        let mut released = [&b"QLIBGENS\x01"[..], &numbers, b"no"].concat();
        released.extend(crc32c::crc32c(&released).to_le_bytes());
        let mut content = Generations { evidence: "no".into(), ..Generations::default() };
        content.begin(5);
        content.peers.insert(NodeId(2), content.own.clone());
        vfs.create_dir_all(dir).unwrap();
        content.write(&vfs, dir, [7, 8, 9]).unwrap();
        assert_eq!(read_at_most(&vfs, &dir.join(FILE), 999).unwrap(), released);
        let read = |owner| Generations::read(&vfs, dir, owner);
        assert_eq!(read([7, 8, 9]).unwrap(), content);
        for other in [[0, 8, 9], [7, 0, 9], [7, 8, 0]] {
            assert_eq!(read(other).unwrap(), Generations::default());
        }
        let spoilt =
            quorate_vfs::BadSectorVfs::new(std::sync::Arc::new(vfs.clone()), &dir.join(FILE), 0);
        let unreadable = Generations::read(&spoilt, dir, [7, 8, 9]);
        assert!(matches!(unreadable, Err(DataDirError::GenerationsCorrupt(_))));
        released[20] ^= 1;
        vfs.put(&dir.join(FILE), &released);
        assert!(matches!(read([7, 8, 9]), Err(DataDirError::GenerationsCorrupt(_))));
        released[8] = 2;
        vfs.put(&dir.join(FILE), &released);
        assert!(matches!(read([7, 8, 9]), Err(DataDirError::UnknownVersion { found: 2, .. })));
    }
}
