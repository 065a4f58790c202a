//! The file `members`: the id of this data directory, and the directory with which each peer was
//! first seen.
//!
//! ```text
//! quorate-members 1
//! me <member> <directory>
//! met <member> <directory> <newest version of commands, hexadecimal>
//! crc32c <of everything before this line>
//! ```
//!
//! Numbers have sixteen hexadecimal digits, the checksum eight. The file is written whole under
//! another name, synced, and renamed. It exists before the log holds anything, so a directory with
//! a log and without this file has lost it. No peer is admitted before `identity` exists, so a
//! directory that names peers and lacks `identity` was used.

use std::{io, path::Path};

use quorate_node::{DirectoryId, PeerInfo, PeerRegistry};
use quorate_raft::NodeId;
use quorate_vfs::{Open, Vfs, unreadable_at};

use super::{DataDirError, format_version};

pub(crate) const FILE: &str = "members";
const VERSION: &str = "quorate-members 1";
/// Far more than the members of any group need.
const FILE_BYTES_MAX: u64 = 64 << 10;

/// Reads the file in `dir`. A directory with an empty log (`is_fresh`) may lack it, and gets one.
///
/// # Errors
/// The file is damaged or lost, or the disk failed.
pub(crate) fn open(
    vfs: &dyn Vfs,
    dir: &Path,
    me: NodeId,
    is_fresh: bool,
    draw: impl FnOnce() -> u64,
) -> Result<PeerRegistry, DataDirError> {
    let path = dir.join(FILE);
    remove_draft(vfs, &path).map_err(DataDirError::io("remove temporary files beside", &path))?;
    // A killed process may have renamed the file without a sync. Its content counts only once a
    // power cut cannot undo it.
    vfs.sync_dir(dir).map_err(DataDirError::io("sync", dir))?;
    match read(vfs, &path) {
        Ok(bytes) => decode(&path, &bytes, me),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            if !is_fresh {
                return Err(DataDirError::MembersMissing(path));
            }
            let own = DirectoryId::drawn(draw());
            let roster = PeerRegistry::new((me, own), []);
            write(vfs, dir, &roster)?;
            Ok(roster)
        }
        Err(error) => Err(unread(&path, error)),
    }
}

/// The id of the directory `dir`, which belongs to `me`.
///
/// # Errors
/// The file is damaged, lost or unreadable.
pub(crate) fn own_directory(
    vfs: &dyn Vfs,
    dir: &Path,
    me: NodeId,
) -> Result<DirectoryId, DataDirError> {
    let path = dir.join(FILE);
    let bytes = read(vfs, &path).map_err(|error| unread(&path, error))?;
    Ok(decode(&path, &bytes, me)?.own())
}

fn unread(path: &Path, error: io::Error) -> DataDirError {
    if unreadable_at(&error).is_some() {
        return DataDirError::MembersCorrupt { path: path.to_owned(), source: error.into() };
    }
    DataDirError::io("read", path)(error)
}

fn read(vfs: &dyn Vfs, path: &Path) -> io::Result<Vec<u8>> {
    let file = vfs.open(path, Open::Read)?;
    let size_bytes = file.size_bytes()?;
    if size_bytes > FILE_BYTES_MAX {
        return Err(io::Error::other(format!(
            "it has {size_bytes} bytes, more than {FILE_BYTES_MAX}"
        )));
    }
    let mut bytes = vec![0; usize::try_from(size_bytes).unwrap_or_default()];
    file.read_exact_at(&mut bytes, 0)?;
    Ok(bytes)
}

/// Removes the temporary file that a crash may have left.
fn remove_draft(vfs: &dyn Vfs, path: &Path) -> io::Result<()> {
    match vfs.remove(&path.with_extension("new")) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        Ok(()) | Err(_) => Ok(()),
    }
}

/// Replaces the file atomically and durably.
pub(crate) fn write(vfs: &dyn Vfs, dir: &Path, roster: &PeerRegistry) -> Result<(), DataDirError> {
    let path = dir.join(FILE);
    quorate_vfs::write_durably(vfs, &path, text(roster).as_bytes())
        .map_err(DataDirError::io("write", &path))
}

fn text(roster: &PeerRegistry) -> String {
    let mut text = format!("{VERSION}\nme {:016x} {:016x}\n", roster.me().0, roster.own().0);
    text.extend(roster.met().map(|(member, peer_info)| {
        let directory = peer_info.directory.0;
        let version = peer_info.command_version;
        format!("met {:016x} {directory:016x} {version:02x}\n", member.0)
    }));
    let sum = crc32c::crc32c(text.as_bytes());
    text + &format!("crc32c {sum:08x}\n")
}

fn decode(path: &Path, bytes: &[u8], me: NodeId) -> Result<PeerRegistry, DataDirError> {
    format_version::check(path, bytes, VERSION)?;
    parse(bytes, me).map_err(|reason| DataDirError::MembersCorrupt {
        path: path.to_owned(),
        source: reason.into(),
    })
}

fn parse(bytes: &[u8], me: NodeId) -> Result<PeerRegistry, String> {
    let text =
        std::str::from_utf8(bytes).map_err(|error| format!("it is not UTF-8 text: {error}"))?;
    let (content, sum) = text.rsplit_once("crc32c ").ok_or("it has no checksum")?;
    let right = format!("{:08x}\n", crc32c::crc32c(content.as_bytes()));
    if sum != right {
        return Err(format!("its checksum is {sum:?} and not {right:?}"));
    }
    let mut lines = content.lines();
    if lines.next() != Some(VERSION) {
        return Err(format!("it is not of version {VERSION:?}"));
    }
    let own = lines.next().and_then(parse_own).ok_or("it names no member")?;
    if own.0 != me {
        return Err(format!("it is member {:x}'s, and this is {:x}", own.0.0, me.0));
    }
    let met: Option<Vec<_>> = lines.map(parse_met).collect();
    Ok(PeerRegistry::new(own, met.ok_or("a line names no member")?))
}

fn parse_own(line: &str) -> Option<(NodeId, DirectoryId)> {
    let (member, directory) = line.strip_prefix("me ")?.split_once(' ')?;
    Some((NodeId(hexadecimal(member)?), DirectoryId(hexadecimal(directory)?)))
}

fn parse_met(line: &str) -> Option<(NodeId, PeerInfo)> {
    let (member, rest) = line.strip_prefix("met ")?.split_once(' ')?;
    let (directory, version) = rest.split_once(' ')?;
    let directory = DirectoryId(hexadecimal(directory)?);
    let command_version = u8::try_from(hexadecimal(version)?).ok()?;
    Some((NodeId(hexadecimal(member)?), PeerInfo { directory, command_version }))
}

fn hexadecimal(digits: &str) -> Option<u64> {
    u64::from_str_radix(digits, 16).ok()
}

#[cfg(test)]
mod tests {
    use quorate_node::DirectoryMatch;
    use quorate_vfs::{CrashStyle, Faults, MemoryVfs};

    use super::*;
    use crate::testing::{ME, TWO};

    fn open(vfs: &MemoryVfs, is_fresh: bool) -> anyhow::Result<PeerRegistry> {
        vfs.create_dir_all(Path::new("data"))?;
        Ok(super::open(vfs, Path::new("data"), ME, is_fresh, || 77)?)
    }

    fn peer_info(directory: u64) -> PeerInfo {
        PeerInfo { directory: DirectoryId(directory), command_version: 2 }
    }

    fn meet(vfs: &MemoryVfs, roster: &mut PeerRegistry, peer_info: PeerInfo) -> io::Result<()> {
        roster.meet(TWO, peer_info);
        write(vfs, Path::new("data"), roster).map_err(io::Error::other)
    }

    #[test]
    fn first_contact_survives_a_crash() {
        let vfs = MemoryVfs::new();
        let mut roster = open(&vfs, true).unwrap();
        meet(&vfs, &mut roster, peer_info(5)).unwrap();
        vfs.crash(CrashStyle::LoseAll, 0);
        let again = super::open(&vfs, Path::new("data"), ME, false, || 78).unwrap();
        assert_eq!(again.own(), DirectoryId(77));
        assert_eq!(again.judge(TWO, peer_info(6)), DirectoryMatch::Other);
        assert_eq!(again.judge(TWO, peer_info(5)), DirectoryMatch::Known);
    }

    #[test]
    fn a_crash_at_any_call_leaves_the_old_file_or_the_new_one() {
        for call in 0..8 {
            for style in CrashStyle::ALL {
                let vfs = MemoryVfs::new();
                let mut roster = open(&vfs, true).unwrap();
                vfs.set_faults(Faults { power_off_at_call: Some(call), ..Faults::default() });
                let met = meet(&vfs, &mut roster, peer_info(5));
                vfs.crash(style, call);
                let again = open(&vfs, false).unwrap();
                assert!(vfs.files().iter().all(|(path, _)| path.ends_with(FILE)), "{style:?}");
                let judged = again.judge(TWO, peer_info(6));
                assert!(met.is_err() || judged == DirectoryMatch::Other, "{call} {style:?}");
            }
        }
    }

    #[test]
    fn lost_or_damaged_members_file_is_refused() {
        let vfs = MemoryVfs::new();
        assert!(open(&vfs, false).unwrap_err().to_string().contains("is lost"));
        let mut roster = open(&vfs, true).unwrap();
        meet(&vfs, &mut roster, peer_info(5)).unwrap();
        let path = Path::new("data").join(FILE);
        let length = read(&vfs, &path).unwrap().len() as u64;
        for bit in 0..8 * length {
            vfs.flip(&path, bit / 8, 1 << (bit % 8));
            let error = open(&vfs, true).unwrap_err().to_string();
            let is_version = bit / 8 == 16 && error.contains("unknown version");
            assert!(
                is_version || error.contains("members: corrupt at offset"),
                "bit {bit}: {error}"
            );
            vfs.flip(&path, bit / 8, 1 << (bit % 8));
        }
        let other = super::open(&vfs, Path::new("data"), TWO, false, || 1).unwrap_err();
        let other = anyhow::Error::from(other);
        assert!(format!("{other:#}").contains("is member a's"), "{other:#}");
    }

    #[test]
    fn oversized_members_file_is_refused() {
        let vfs = MemoryVfs::new();
        vfs.put(&Path::new("data").join(FILE), &vec![b'x'; 65_537]);
        let problem = format!("{:#}", open(&vfs, false).unwrap_err());
        assert!(problem.contains("65537 bytes, more than 65536"), "{problem}");
    }
}
