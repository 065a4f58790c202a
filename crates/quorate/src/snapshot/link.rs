//! Durable changes of a finished file's names.

use std::{io, path::Path, sync::Arc};

use anyhow::Context;
use quorate_host::{Clock, Host};
use quorate_vfs::{Open, Vfs};

use super::draft::Temporary;
use crate::reserve;

/// The bytes that a copy reads at a time.
const COPY_BYTES: usize = 1 << 20;

fn sync_parent(vfs: &dyn Vfs, path: &Path) -> io::Result<()> {
    path.parent().map_or(Ok(()), |dir| vfs.sync_dir(dir))
}

/// Gives the file at `from` the second name `to`, in place of any file there. It is a hard link, or
/// a copy where the file system has none.
pub(crate) fn link(host: &Host, from: &Path, to: &Path) -> anyhow::Result<()> {
    let vfs = &host.vfs;
    let link = || {
        let draft = to.with_added_extension(format!("{:016x}.partial", vfs.random()?));
        let _name = Temporary(Arc::clone(vfs), draft.clone());
        let is_real = matches!(host.clock, Clock::System { .. });
        if !is_real || std::fs::hard_link(from, &draft).is_err() {
            check_room(host, from)?;
            copy(&**vfs, from, &draft)?;
        }
        vfs.rename(&draft, to)?;
        sync_parent(&**vfs, to)
    };
    link().with_context(|| format!("copy {} to {}", from.display(), to.display()))
}

/// Keeps a copy of the file at `path` out of the log's reserve.
fn check_room(host: &Host, path: &Path) -> io::Result<()> {
    let kept = host.bytes_kept_free();
    let needed = host.vfs.open(path, Open::Read)?.size_bytes()? + host.snapshot_bytes_claimed();
    let is_short = host.vfs.free_bytes(path).is_some_and(|free| free < needed + kept);
    if is_short { Err(reserve::no_room(kept)) } else { Ok(()) }
}

fn copy(vfs: &dyn Vfs, from: &Path, to: &Path) -> io::Result<()> {
    let source = vfs.open(from, Open::Read)?;
    let target = vfs.open(to, Open::CreateNew)?;
    let mut room = vec![0; COPY_BYTES];
    let mut offset = 0;
    loop {
        let count = source.read_at(&mut room, offset)?;
        if count == 0 {
            return target.sync_data();
        }
        target.write_all_at(room.split_at(count).0, offset)?;
        offset += count as u64;
    }
}

/// Removes the file at `path` if there is one, so that no power cut brings it back.
pub(crate) fn remove_durably(vfs: &dyn Vfs, path: &Path) -> io::Result<()> {
    match vfs.remove(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        Ok(()) | Err(_) => sync_parent(vfs, path),
    }
}

#[cfg(test)]
mod tests {
    use quorate_vfs::write_durably;

    use super::*;
    use crate::test_cluster::TestCluster;

    #[test]
    fn copy_in_place_of_a_link_leaves_the_reserve() {
        const BYTES: usize = 1 << 20;
        let mut cluster = TestCluster::new(1);
        let host = Arc::clone(&cluster.member(1).process().host);
        let [from, to] = ["data/from", "data/to"].map(Path::new);
        write_durably(&*host.vfs, from, &vec![1; BYTES]).unwrap();
        cluster.leave(1, Some(10 << 20));
        let needed = BYTES as u64 + host.bytes_kept_free();
        for (free, fits) in [(needed - 1, false), (needed, true)] {
            cluster.leave(1, Some(free));
            assert_eq!(link(&host, from, to).is_ok(), fits);
        }
    }
}
