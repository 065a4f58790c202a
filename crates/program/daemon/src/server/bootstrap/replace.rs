//! A member whose files are damaged is replaced by the others, and its process goes on as the new one.
//!
//! | In the data directory | What |
//! |---|---|
//! | `damaged` | a member, and which file of it a process has found damaged: the next one has it replaced, or goes on without that note |
//! | `replaced` | who was replaced last, and why |
//! | `replaced-files/` | that member's files, until its successor has caught up |
//!
//! Not twice within a day: then it is the disk that has to be replaced.

use std::{
    collections::BTreeSet,
    fmt, fs, io,
    path::Path,
    sync::{Arc, mpsc::Receiver},
    time::{Duration, Instant},
};

use anyhow::{Context, bail, ensure};
use quorate_cli_common::{flags::peer_urls::are_equivalent, logging::names};
use quorate_etcd_server::{ReplacementStatus, ServerConfig, fate_by};
use quorate_host::{Identity, RecoveredIdentity, address};
use quorate_net::{Damaged, inquire};
use quorate_raft::NodeId;
use quorate_tikv_lifecycle::may_replace_again;
use quorate_tls::Tls;
use quorate_vfs::{RealVfs, Vfs, is_readable_again};
use signal_hook::consts::{SIGINT, SIGTERM};

use crate::server::{News, directories::keep_replaced_files, peers::peer_hints};

const DAMAGED_FILE: &str = "damaged";
pub(crate) const REPLACED_FILE: &str = "replaced";
/// How long one member is waited for.
const PATIENCE: Duration = Duration::from_secs(2);
/// How long they are asked while they can't do it.
const STUCK_MAX: Duration = Duration::from_secs(3);
/// How long they are asked in all: they may have to elect a leader first.
const WAIT_MAX: Duration = Duration::from_secs(15);
/// The pause between.
const PAUSE: Duration = Duration::from_millis(300);

/// The process was told to stop while it asked. Its note stays, so the next one goes on asking.
#[derive(Debug)]
pub(crate) struct Interrupted;

impl fmt::Display for Interrupted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("told to stop")
    }
}

/// Notes that a file of `member` is damaged: the same bytes may not be read by the next start, or the others may have replaced the member
/// already when this process dies.
fn note(data_dir: &Path, member: NodeId, damage: &str) {
    let path = data_dir.join(DAMAGED_FILE);
    if let Err(error) = fs::write(&path, format!("{:x}\n{damage}\n", member.0)) {
        tracing::warn!(%error, path = %path.display(), "can't note that a file is damaged");
    }
}

/// The process of `member` ends since it met damage.
pub(crate) fn note_end(config: &ServerConfig, member: NodeId, damage: &anyhow::Error) {
    if config.replaces_damaged {
        note(&config.data_dir, member, &format!("{damage:#}"));
    }
}

/// Has the member replaced if the last process ended since it met damage. If that can't be, this one goes on with what it has: the damage.
pub(crate) fn make_up_for_noted(
    config: &ServerConfig,
    news: &Receiver<News>,
) -> Result<Option<String>, Interrupted> {
    let Ok(noted) = fs::read_to_string(config.data_dir.join(DAMAGED_FILE)) else { return Ok(None) };
    let (member, damage) = noted.split_once('\n').unwrap_or_default();
    let remains = RecoveredIdentity::find(&disk(), &config.data_dir);
    // The one that was replaced may have been another one.
    let is_own = remains.is_some_and(|it| format!("{:x}", it.identity.me.0) == member);
    if !config.replaces_damaged || !is_own || is_readable_again(&RealVfs, damage) {
        forget(&config.data_dir);
        return Ok(None);
    }
    let Err(error) = replace(config, damage.trim(), news) else { return Ok(None) };
    if error.is::<Interrupted>() {
        return Err(Interrupted);
    }
    tracing::warn!(error = format!("{error:#}"), "goes on, though a file was found damaged");
    Ok(Some(damage.trim().to_owned()))
}

/// Has the others replace this member, whose files have `damage`. The data directory is the new member's when it returns.
///
/// # Errors
/// Nobody does, or may: why. [`Interrupted`] by `news`.
pub(crate) fn replace(
    config: &ServerConfig,
    damage: &str,
    news: &Receiver<News>,
) -> anyhow::Result<()> {
    let data_dir = &config.data_dir;
    let remains =
        RecoveredIdentity::find(&disk(), data_dir).context("it is not known whose they are")?;
    names::learn_own(&remains.identity, &config.name);
    let old = remains.identity.me;
    let member = format!("{:x}", old.0);
    tracing::warn!(member, damage, "files of this member are damaged");
    note(data_dir, old, damage);
    let replaced = check_disk(data_dir).and_then(|()| ask(config, &remains, news));
    if replaced.as_ref().is_err_and(anyhow::Error::is::<Interrupted>) {
        bail!(Interrupted);
    }
    let given = replaced.and_then(|new| {
        names::learn_own(&new, &config.name);
        let new_member = format!("{:x}", new.me.0);
        keep_replaced_files(data_dir);
        remains.leave_to(new, &disk(), data_dir)?;
        tracing::warn!(member, new_member, "this member was replaced: its process goes on as the new one, and gets all data from the others");
        let said = format!("member {member} by {new_member}: {damage}\n");
        fs::write(data_dir.join(REPLACED_FILE), said).context("note who was replaced")
    });
    forget(data_dir);
    given
}

/// What was noted is over.
fn forget(data_dir: &Path) {
    let path = data_dir.join(DAMAGED_FILE);
    match fs::remove_file(&path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            tracing::warn!(%error, path = %path.display(), "can't remove it: the next start will have the member replaced");
        }
        Ok(()) | Err(_) => {}
    }
}

fn disk() -> Arc<dyn Vfs> {
    Arc::new(RealVfs)
}

/// Whether the disk may be given all of it once more.
pub(crate) fn check_disk(data_dir: &Path) -> anyhow::Result<()> {
    let path = data_dir.join(REPLACED_FILE);
    let age = fs::metadata(&path).and_then(|found| found.modified()).ok();
    let age = age.map(|last| last.elapsed().unwrap_or_default());
    ensure!(
        may_replace_again(age),
        "the member was replaced less than a day ago, so the disk can't be trusted; remove {} to have it replaced once more",
        path.display()
    );
    Ok(())
}

/// A member that was removed may have been replaced, late, after it had given up asking for that. Then the directory is the new member's, and
/// the next process is: whether that is so.
///
/// # Errors
/// Those of the disk.
pub(crate) fn was_replaced(config: &ServerConfig) -> anyhow::Result<bool> {
    let Some(remains) = RecoveredIdentity::find(&disk(), &config.data_dir) else {
        return Ok(false);
    };
    let Ok((ReplacementStatus::Replaced(successor), _)) = Others::new(config, &remains).ask(None)
    else {
        return Ok(false);
    };
    keep_replaced_files(&config.data_dir);
    remains.leave_to(successor, &disk(), &config.data_dir)?;
    Ok(true)
}

/// Whom a member can ask what is to become of it.
struct Others<'a> {
    remains: &'a RecoveredIdentity,
    /// The peer URLs that this process is started for.
    own: &'a [String],
    /// Where the others are found, as far as it is known, `host:port`.
    addresses: BTreeSet<String>,
    tls: Option<&'a Tls>,
}

impl<'a> Others<'a> {
    fn new(config: &'a ServerConfig, remains: &'a RecoveredIdentity) -> Self {
        let own = config.initial_cluster.get(&config.name).map_or(&[][..], |urls| urls);
        let Identity { me, members, .. } = &remains.identity;
        let first = members.values().filter(|one| one.id != *me).flat_map(|one| &one.peer_urls);
        let latest = peer_hints::read(&RealVfs, &config.data_dir);
        let older = first.chain(config.initial_cluster.values().flatten());
        let addresses = peer_hints::addresses(&latest, older);
        Self { remains, own, addresses, tls: config.peer_tls.as_deref() }
    }

    /// Asks all of them once; what is to become of the member, and why some do not answer.
    fn ask(
        &mut self,
        damaged: Option<Damaged>,
    ) -> anyhow::Result<(ReplacementStatus, Vec<String>)> {
        self.addresses.retain(|other| !self.own.iter().any(|url| address(url) == address(other)));
        let (mut told, mut silent) = (Vec::new(), Vec::new());
        for address in &self.addresses {
            match inquire(address, damaged, self.tls, PATIENCE) {
                Ok(roster) => told.push(roster),
                Err(error) => silent.push(format!("{:#}", anyhow::Error::from(error))),
            }
        }
        let (fate, found) = fate_by(self.remains, self.own, &told, are_equivalent)?;
        self.addresses.extend(found);
        Ok((fate, silent))
    }
}

/// Asks until the member is replaced, or can't be.
fn ask(
    config: &ServerConfig,
    remains: &RecoveredIdentity,
    news: &Receiver<News>,
) -> anyhow::Result<Identity> {
    let RecoveredIdentity { identity, directory } = remains;
    let (cluster_id, member) = (identity.cluster_id, identity.me);
    let damaged = Damaged { cluster_id, member, directory: *directory };
    let mut others = Others::new(config, remains);
    let (began, mut stuck) = (Instant::now(), None);
    // First they are only asked who they are.
    let mut asks = None;
    loop {
        match others.ask(asks)? {
            (ReplacementStatus::Replaced(successor), _) => return Ok(successor),
            (ReplacementStatus::Replaceable, _) => {
                (asks, stuck) = (Some(damaged), None);
                ensure!(
                    began.elapsed() < WAIT_MAX,
                    "the others do not replace it; the log of whoever leads may say why"
                );
            }
            (ReplacementStatus::Stuck(why), silent) => {
                ensure!(!others.addresses.is_empty(), "there are no others");
                if stuck.get_or_insert_with(Instant::now).elapsed() > STUCK_MAX {
                    bail!("{}", [vec![why], silent].concat().join("; "));
                }
            }
        }
        // No server runs yet: all news are signals.
        if let Ok(News::Signal(signal @ (SIGINT | SIGTERM))) = news.recv_timeout(PAUSE) {
            tracing::info!(signal, "stopping");
            bail!(Interrupted);
        }
    }
}
