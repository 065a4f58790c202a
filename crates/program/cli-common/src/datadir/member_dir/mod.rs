//! `DIR/member` holds the whole member, as in etcd, so runbooks that move, copy or delete it work.
//!
//! | In the data directory | What |
//! |---|---|
//! | `member/quorate/` | the member's files: the server's real data directory |
//! | `member/snap`, `member/wal` | guard files on which etcd fails to start; they end with the token |
//! | `identity`, `members`, `wal`, `state`, `flight` | links, while 0.1.3 may return |
//! | `identity.new/` | in place of the links: a guard on which 0.1.3 fails to start |
//! | `member.token` | equals `member/quorate/token` while the links lead to that member |
//! | `superseded-N/` | files that a swap made obsolete; never read or removed |
//!
//! A restore and release 0.1.3 write real files at the top, also in place of links. These are
//! newer than their namesakes in `member/quorate/` and move there, unless the token shows that they
//! belong to another `member/`. Every step is atomic and synced before the next, and the next call
//! continues after a crash. See `docs/formats/directory.md`.

mod links;
#[cfg(test)]
mod tests;

use std::{
    fs,
    io::{self, ErrorKind},
    os::unix::fs::symlink,
    path::{Path, PathBuf},
    sync::Arc,
};

use anyhow::{Context, Result, bail, ensure};
use quorate_engine::Engine;
use quorate_etcd_disk::backup::{Meter, NewMember, Restored};
use quorate_etcd_kv::Store;
use quorate_vfs::{Open, RealVfs, Vfs, VfsLock};

pub use self::links::follow_feature_level;
use self::links::{LINKS_GUARD, linked};
use super::{JOINED_STORE_DIR, PENDING_REGIONS, PENDING_SETTINGS, RESTORED_FROM};

/// The folder of the data directory that holds the member.
pub const MEMBER: &str = "member";
const HOME: &str = "member/quorate";
const HOME_DRAFT: &str = "member/quorate.new";
const TOKEN: &str = "token";
const TOKEN_BYTES: usize = 17;
const LINKED_TOKEN: &str = "member.token";
const SUPERSEDED_DRAFT: &str = "superseded.new";
const IDENTITY: &str = "identity";
const RESTORING: &str = "restoring";
const LOCK: &str = "LOCK";

/// etcd's two directories. Here they are files.
pub const GUARDS: [&str; 2] = ["member/snap", "member/wal"];
const GUARD_NOTE: &str = "This member is Quorate's: its files are in quorate/. etcd does not start while this file is here.\n";

/// A member's entries. `identity` moves last, so it marks an unfinished move.
const ENTRIES: [&str; 12] = [
    RESTORED_FROM,
    PENDING_SETTINGS,
    PENDING_REGIONS,
    "damaged",
    "replaced",
    "peers",
    "groups",
    "flight",
    "wal",
    "state",
    "members",
    IDENTITY,
];

/// Whether `dir` holds a member of Quorate, in either layout, that [`arrange`] does not supersede.
pub fn holds_member(dir: &Path) -> bool {
    let layout = Layout::of(dir);
    let home = dir.join(HOME);
    if home.is_dir() && GUARDS.iter().any(|guard| dir.join(guard).is_file()) {
        return home.join(IDENTITY).exists() || (layout.is_real(IDENTITY) && !layout.is_swapped());
    }
    layout.is_real(IDENTITY) && !layout.has_links()
}

/// The path of the entry `name` of the member in `dir`, which may also be a copy of `member/`.
/// Changes nothing, so a server may be running.
pub fn find(dir: &Path, name: &str) -> PathBuf {
    let layout = Layout::of(dir);
    let is_inside = !layout.has(name) || (layout.is_real(name) && layout.is_swapped());
    let mut homes = [HOME, "quorate"].into_iter().map(|home| dir.join(home));
    let home = homes.find(|home| is_inside && home.join(TOKEN).exists());
    home.as_deref().unwrap_or(dir).join(name)
}

/// Brings `dir` into the layout above, and returns the directory that a server opens.
///
/// # Errors
/// Another process uses the directory, `member/` holds files of etcd, or the disk fails.
pub fn arrange(dir: &Path) -> Result<PathBuf> {
    Layout::of(dir).arrange()
}

/// The member's directory for an offline command; `dir` may also be a copy of `member/`. Moves
/// files only if they are spread over both layouts.
///
/// # Errors
/// Those of [`arrange`].
pub fn locate(dir: &Path) -> Result<PathBuf> {
    let layout = Layout::of(dir);
    let home = dir.join(HOME);
    let copy = dir.join("quorate");
    if !home.is_dir() {
        let is_copy = copy.join(TOKEN).exists() && !dir.join(IDENTITY).exists();
        return Ok(if is_copy { copy } else { dir.to_owned() });
    }
    if !layout.real_entries().is_empty() {
        return layout.arrange();
    }
    Ok(if linked().all(|name| layout.is_link(name)) { dir.to_owned() } else { home })
}

/// Whether `dir` holds a whole member at its top, and no trace of this layout.
pub fn is_flat_member(dir: &Path) -> bool {
    let layout = Layout::of(dir);
    layout.has_flat_member() && !layout.has_links()
}

/// Moves Quorate's member and the entries named in `more` out of `dir`, for an import in place.
///
/// # Errors
/// Another process uses the directory, or the disk fails.
pub fn vacate(dir: &Path, more: &[&str]) -> Result<()> {
    Layout::of(dir).vacate(more)
}

/// Refuses the directory of a member that runs.
///
/// # Errors
/// Another process uses the directory, or the disk fails.
pub fn check_unused(dir: &Path) -> Result<()> {
    if holds_member(dir) { Layout::of(dir).lock().map(drop) } else { Ok(()) }
}

/// Refuses the directory of a store that is not a member, as the place of a new member. With both
/// in it, neither would start.
///
/// # Errors
/// `dir` holds such a store.
pub fn refuse_joined_store(dir: &Path) -> Result<()> {
    ensure!(
        !dir.join(JOINED_STORE_DIR).exists(),
        "data-dir \"{}\" not empty: it holds a store that is not a member. Give another",
        dir.display()
    );
    Ok(())
}

/// [`quorate_etcd_disk::backup::restore`] into this layout.
///
/// # Errors
/// `dir` holds a member or a store; those of the restore and of [`arrange`].
pub fn restore(
    disk: &Arc<dyn Vfs>,
    dir: &Path,
    member: NewMember,
    load: impl FnOnce(Box<dyn Engine>) -> Result<Store>,
    meter: Meter<'_>,
) -> Result<Restored> {
    refuse_joined_store(dir)?;
    let layout = Layout::of(dir);
    let has_home = dir.join(HOME).is_dir();
    if has_home && holds_member(dir) {
        let _locks = layout.lock()?;
        bail!("data-dir \"{}\" not empty: it holds a member", dir.display());
    }
    if has_home || layout.has_links() || (layout.has(LINKS_GUARD) && !layout.is_real(IDENTITY)) {
        layout.vacate(&[])?;
    }
    let feature_level = member.feature_level;
    let load = |engine| {
        // An interrupted restore may have left its copy of another backup's regions.
        let left = [PENDING_REGIONS, PENDING_SETTINGS, RESTORED_FROM];
        for name in left.into_iter().filter(|it| layout.has(it)) {
            layout.step("remove", name, |path| fs::remove_file(path))?;
        }
        load(engine)
    };
    let restored = quorate_etcd_disk::backup::restore(disk, dir, member, load, meter)?;
    layout.arrange()?;
    layout.follow_feature_level(feature_level)?;
    Ok(restored)
}

/// One data directory. Names are relative to it.
struct Layout<'a> {
    dir: &'a Path,
    /// Runs before each change; tests fail it to stop there.
    before_step: &'a dyn Fn() -> io::Result<()>,
}

impl<'a> Layout<'a> {
    fn of(dir: &'a Path) -> Self {
        Self { dir, before_step: &|| Ok(()) }
    }

    fn arrange(&self) -> Result<PathBuf> {
        let dir = self.dir;
        let home = self.dir.join(HOME);
        let made = RealVfs.create_dir_all(dir);
        made.with_context(|| format!("make the directory {}", dir.display()))?;
        if !home.is_dir() && self.has(RESTORING) {
            // Opening the directory reports the unfinished restore.
            return Ok(dir.to_owned());
        }
        let _locks = self.lock()?;
        self.remove_empty_etcd_dirs()?;
        // Deleting `member/snap` and `member/wal` wipes a member of etcd.
        if home.is_dir() && !GUARDS.iter().any(|guard| self.has(guard)) {
            self.supersede(HOME)?;
        }
        let token = self.read_token(&home)?;
        self.check_guards(token.as_deref())?;
        let is_swapped = match &token {
            Some(token) => {
                let path = dir.join(LINKED_TOKEN);
                let remedy = || {
                    format!("{} can't be read: remove it, and it is written again", path.display())
                };
                fs::read(&path).with_context(remedy)? != *token
            }
            None => self.has_links(),
        };
        self.supersede(RESTORING)?;
        if is_swapped {
            self.real_entries().into_iter().try_for_each(|name| self.supersede(name))?;
        }
        self.make_guards(token.as_deref().unwrap_or_default())?;
        let token = token.map_or_else(|| self.make_home(), Ok)?;
        // Release 0.1.3 may have written real entries. The server then follows its feature level.
        if self.has_links() || !self.real_entries().is_empty() {
            self.link_all(&token)?;
        } else {
            self.unlink_all(&token)?;
        }
        self.publish_superseded()?;
        Ok(home)
    }

    fn vacate(&self, more: &[&str]) -> Result<()> {
        let _locks = self.lock()?;
        [HOME].iter().chain(more).try_for_each(|name| self.supersede(name))?;
        // An unfinished restore clears its own files when it runs again.
        if self.has_links() || self.has(LINKS_GUARD) || self.has_flat_member() {
            self.real_entries().into_iter().try_for_each(|name| self.supersede(name))?;
        }
        self.remove_links()?;
        self.remove_links_guard()?;
        self.publish_superseded()
    }

    /// Locks out other calls of [`arrange`], and servers of either layout.
    fn lock(&self) -> Result<Vec<Box<dyn VfsLock>>> {
        let logs = [self.dir.join("wal"), self.dir.join(HOME).join("wal")];
        let logs = logs.iter().filter_map(|log| log.canonicalize().ok()).filter(|log| log.is_dir());
        let mut paths: Vec<_> = logs.map(|log| log.join(LOCK)).collect();
        paths.dedup();
        paths.push(self.dir.join(LINKED_TOKEN));
        let lock = |path: &PathBuf| match RealVfs.lock(path) {
            Err(error) if error.kind() == ErrorKind::WouldBlock => {
                bail!("{} is in use by another process", self.dir.display())
            }
            locked => locked.with_context(|| format!("lock {}", path.display())),
        };
        paths.iter().map(lock).collect()
    }

    fn has(&self, name: &str) -> bool {
        self.dir.join(name).symlink_metadata().is_ok()
    }

    /// Whether real entries at the top are not the home's (`member/quorate`): it was swapped since
    /// the top was last arranged, or has no links through which they could have been written.
    fn is_swapped(&self) -> bool {
        fs::read(self.dir.join(HOME).join(TOKEN))
            .is_ok_and(|token| fs::read(self.dir.join(LINKED_TOKEN)).ok() != Some(token))
    }

    fn is_real(&self, name: &str) -> bool {
        self.has(name) && !self.is_link(name)
    }

    fn real_entries(&self) -> Vec<&'static str> {
        ENTRIES.into_iter().filter(|name| self.is_real(name)).collect()
    }

    fn has_flat_member(&self) -> bool {
        self.is_real(IDENTITY) && !self.has(RESTORING)
    }

    fn remove_empty_etcd_dirs(&self) -> Result<()> {
        for guard in GUARDS.into_iter().filter(|guard| self.dir.join(guard).is_dir()) {
            ensure!(
                self.dir.join(guard).read_dir()?.next().is_none(),
                "{} holds a member of etcd without its database, member/snap/db: restore that, or move {MEMBER} away",
                self.dir.display()
            );
            self.step("remove", guard, |path| fs::remove_dir(path))?;
        }
        Ok(())
    }

    /// `None` if the home has no token.
    fn read_token(&self, home: &Path) -> Result<Option<Vec<u8>>> {
        let path = home.join(TOKEN);
        match fs::read(&path) {
            Ok(token) => Ok(Some(token)),
            Err(_) if !path.is_file() => Ok(None),
            Err(error) => Err(error).with_context(|| {
                let copy = self.dir.join(LINKED_TOKEN);
                format!(
                    "{} can't be read: replace it with a copy of {}",
                    path.display(),
                    copy.display()
                )
            }),
        }
    }

    /// A runbook that copies only `snap` and `wal` has copied no data. `token` is the home's.
    fn check_guards(&self, token: Option<&[u8]>) -> Result<()> {
        if token.is_none() && is_flat_member(self.dir) {
            return Ok(());
        }
        // Guards that stayed while only the home was swapped still name the previous one.
        let previous = token.and_then(|_| fs::read(self.dir.join(LINKED_TOKEN)).ok());
        let previous = previous.as_deref().and_then(|it| it.get(..TOKEN_BYTES));
        let own = token.map(|token| [GUARD_NOTE.as_bytes(), token].concat());
        let has_own =
            GUARDS.iter().any(|it| own.is_some() && fs::read(self.dir.join(it)).ok() == own);
        let if_damaged = if has_own {
            ". If the file was not copied here, it is damaged: remove it alone, and it is written again"
        } else {
            ""
        };
        for guard in GUARDS {
            let content = fs::read(self.dir.join(guard)).unwrap_or_default();
            let named = content.strip_prefix(GUARD_NOTE.as_bytes());
            // A write that was cut short names no token.
            let named = named.filter(|it| it.len() == TOKEN_BYTES && it.ends_with(b"\n"));
            ensure!(
                named.is_none() || named == token || named == previous,
                "{} came without its {HOME}, which holds the data: put the whole {MEMBER} in place, or remove {MEMBER} to start empty{if_damaged}",
                self.dir.join(guard).display()
            );
        }
        Ok(())
    }

    /// `token` is empty until the home exists.
    fn make_guards(&self, token: &[u8]) -> Result<()> {
        // An import leaves a note under this name.
        if self.dir.join(MEMBER).is_file() {
            self.step("remove", MEMBER, |path| fs::remove_file(path))?;
        }
        self.make_dir(MEMBER)?;
        let content = [GUARD_NOTE.as_bytes(), token].concat();
        GUARDS.into_iter().try_for_each(|guard| self.write(guard, &content))
    }

    /// Returns its token. The tokens match from the moment that the home exists.
    fn make_home(&self) -> Result<Vec<u8>> {
        ensure!(
            !self.has(HOME),
            "{} can't be read: put a whole copy of {MEMBER} in place, or move it away",
            self.dir.join(HOME).join(TOKEN).display()
        );
        let token = format!("{:016x}\n", RealVfs.random()?);
        self.write(LINKED_TOKEN, token.as_bytes())?;
        self.make_dir(HOME_DRAFT)?;
        self.write(&format!("{HOME_DRAFT}/{TOKEN}"), token.as_bytes())?;
        self.rename(HOME_DRAFT, HOME)?;
        self.make_guards(token.as_bytes())?;
        Ok(token.into_bytes())
    }

    /// Moves a real entry at the top into the home. A directory on another disk stays, and the home
    /// gets a link to it.
    fn move_in(&self, name: &str) -> Result<()> {
        let inner = format!("{HOME}/{name}");
        let top = self.dir.join(name);
        let outward = Path::new("../..").join(name);
        if !self.is_real(name) || self.dir.join(&inner).read_link().is_ok_and(|it| it == outward) {
            return Ok(());
        }
        if !top.is_dir() {
            return self.rename(name, &inner);
        }
        if self.has(&inner) {
            let is_blank =
                top.read_dir()?.all(|entry| entry.is_ok_and(|it| it.file_name() == LOCK));
            if is_blank && !top.is_symlink() {
                return self.step("remove", name, |path| fs::remove_dir_all(path));
            }
            self.supersede(&inner)?;
        }
        if !top.is_symlink() {
            match self.rename(name, &inner) {
                Err(error) if is_immovable(&error) => {}
                moved => return moved,
            }
        }
        let path = top.display();
        tracing::warn!(%path, "this directory can't be moved into member/: a copy of member/ lacks it");
        self.step("make the link", &inner, |path| symlink(&outward, path))
    }

    /// Moves `name`, if it exists, among the superseded files.
    fn supersede(&self, name: &str) -> Result<()> {
        if !self.has(name) {
            return Ok(());
        }
        let flat_name = name.trim_start_matches("member/").replace('/', ".");
        let kept = format!("{SUPERSEDED_DRAFT}/{flat_name}");
        if self.has(&kept) {
            self.publish_superseded()?;
        }
        self.make_dir(SUPERSEDED_DRAFT)?;
        self.rename(name, &kept)
    }

    /// Numbers the superseded files only when they are complete, so a crash does not split them.
    fn publish_superseded(&self) -> Result<()> {
        if !self.has(SUPERSEDED_DRAFT) {
            return Ok(());
        }
        let mut names = (1..=u32::MAX).map(|number| format!("superseded-{number}"));
        let name = names.find(|name| !self.has(name)).context("too many superseded directories")?;
        self.rename(SUPERSEDED_DRAFT, &name)?;
        let kept = self.dir.join(name);
        tracing::warn!(kept = %kept.display(), "member/ was replaced or removed: the files that it supersedes are kept");
        Ok(())
    }

    fn make_dir(&self, name: &str) -> Result<()> {
        if self.has(name) {
            return Ok(());
        }
        self.step("make the directory", name, |path| RealVfs.create_dir_all(path))
    }

    /// Leaves a file alone that has this content.
    fn write(&self, name: &str, content: &[u8]) -> Result<()> {
        if fs::read(self.dir.join(name)).is_ok_and(|it| it == content) {
            return Ok(());
        }
        self.step("write", name, |path| {
            let file = RealVfs.open(path, Open::Create)?;
            file.write_all_at(content, 0)?;
            file.set_len(content.len() as u64)?;
            file.sync_data()
        })
    }

    /// The new name is durable before the removal of the old one.
    fn rename(&self, from: &str, to: &str) -> Result<()> {
        let to = self.dir.join(to);
        self.step("move", from, |path| fs::rename(path, &to).and_then(|()| sync_parent(&to)))
    }

    fn step(
        &self,
        verb: &str,
        name: &str,
        change: impl FnOnce(&Path) -> io::Result<()>,
    ) -> Result<()> {
        let path = self.dir.join(name);
        let done = (self.before_step)().and_then(|()| change(&path));
        done.and_then(|()| sync_parent(&path)).with_context(|| format!("{verb} {}", path.display()))
    }
}

fn sync_parent(path: &Path) -> io::Result<()> {
    path.parent().map_or(Ok(()), |parent| RealVfs.sync_dir(parent))
}

/// A mount point, or a directory in a lower layer of an overlay.
fn is_immovable(error: &anyhow::Error) -> bool {
    let kind = error.downcast_ref::<io::Error>().map(io::Error::kind);
    matches!(kind, Some(ErrorKind::ResourceBusy | ErrorKind::CrossesDevices))
}
