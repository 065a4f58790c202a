//! Replacement of a member with damaged files: the others replace it, and its process continues as
//! the new member.
//!
//! | In the data directory | Contents |
//! |---|---|
//! | `damaged` | a member id and its damage; the next process requests a replacement or drops it |
//! | `replaced` | the last replaced member, and the reason |
//! | `replaced-files/` | that member's files, until its successor has caught up |
//!
//! A member is replaced at most once a day: repeated damage means that the disk must be replaced.

use std::{
    collections::BTreeSet,
    fmt, fs, io,
    path::Path,
    sync::{Arc, mpsc::Receiver},
    time::{Duration, Instant},
};

use anyhow::{Context, bail, ensure};
use quorate_assembly::{REPLACED_FILE, peer_hints};
use quorate_cli_common::{flags::peer_urls::are_equivalent, logging::names};
use quorate_etcd_server::{ReplacementStatus, ServerConfig, fate_by};
use quorate_host::{Identity, RecoveredIdentity, address};
use quorate_net::{Damaged, inquire};
use quorate_raft::NodeId;
use quorate_tikv_lifecycle::may_replace_again;
use quorate_tls::Tls;
use quorate_vfs::{RealVfs, Vfs, is_readable_again};
use signal_hook::consts::{SIGINT, SIGTERM};

use crate::server::{ProcessEvent, directories::keep_replaced_files};

const DAMAGED_FILE: &str = "damaged";
/// The timeout for one member's reply.
const REPLY_TIMEOUT: Duration = Duration::from_secs(2);
/// The retry time while the others report that they cannot replace the member.
const STUCK_MAX: Duration = Duration::from_secs(3);
/// The total retry time: the others may have to elect a leader first.
const WAIT_MAX: Duration = Duration::from_secs(15);
/// The pause between retries.
const PAUSE: Duration = Duration::from_millis(300);

/// A signal stopped the process during the request. The note stays, so the next process continues.
#[derive(Debug)]
pub(crate) struct Interrupted;

impl fmt::Display for Interrupted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("stopped by a signal")
    }
}

/// Records that a file of `member` is damaged. The next start may not read the same bytes, and the
/// others may already have replaced the member if this process dies.
fn note(data_dir: &Path, member: NodeId, damage: &str) {
    let path = data_dir.join(DAMAGED_FILE);
    if let Err(error) = fs::write(&path, format!("{:x}\n{damage}\n", member.0)) {
        tracing::warn!(%error, path = %path.display(), "can't note that a file is damaged");
    }
}

/// Records that the process of `member` exits because of `damage`.
pub(crate) fn note_end(config: &ServerConfig, member: NodeId, damage: &anyhow::Error) {
    if config.replaces_damaged {
        note(&config.data_dir, member, &format!("{damage:#}"));
    }
}

/// Requests a replacement if the last process exited because of damage. If that fails, returns the
/// damage, and this process continues with its files.
pub(crate) fn resume_replacement(
    config: &ServerConfig,
    events: &Receiver<ProcessEvent>,
) -> Result<Option<String>, Interrupted> {
    let Ok(noted) = fs::read_to_string(config.data_dir.join(DAMAGED_FILE)) else { return Ok(None) };
    let (member, damage) = noted.split_once('\n').unwrap_or_default();
    let remains = RecoveredIdentity::find(&disk(), &config.data_dir);
    // The note may be about an earlier member that was already replaced.
    let is_own = remains.is_some_and(|it| format!("{:x}", it.identity.me.0) == member);
    if !config.replaces_damaged || !is_own || is_readable_again(&RealVfs, damage) {
        forget(&config.data_dir);
        return Ok(None);
    }
    let Err(error) = replace(config, damage.trim(), events) else { return Ok(None) };
    if error.is::<Interrupted>() {
        return Err(Interrupted);
    }
    tracing::warn!(error = format!("{error:#}"), "continuing although a file was found damaged");
    Ok(Some(damage.trim().to_owned()))
}

/// Asks the others to replace this member, whose files have `damage`. On success, the data
/// directory belongs to the new member.
///
/// # Errors
/// The replacement fails or is not allowed, or a signal in `events` causes [`Interrupted`].
pub(crate) fn replace(
    config: &ServerConfig,
    damage: &str,
    events: &Receiver<ProcessEvent>,
) -> anyhow::Result<()> {
    let data_dir = &config.data_dir;
    let remains =
        RecoveredIdentity::find(&disk(), data_dir).context("the owner of the files is unknown")?;
    names::learn_own(&remains.identity, &config.name);
    let old = remains.identity.me;
    let member = format!("{:x}", old.0);
    tracing::warn!(member, damage, "files of this member are damaged");
    note(data_dir, old, damage);
    let replaced = check_disk(data_dir).and_then(|()| ask(config, &remains, events));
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
        fs::write(data_dir.join(REPLACED_FILE), said).context("record the replacement")
    });
    forget(data_dir);
    given
}

/// Removes the note of damage.
fn forget(data_dir: &Path) {
    let path = data_dir.join(DAMAGED_FILE);
    match fs::remove_file(&path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            tracing::warn!(%error, path = %path.display(), "can't remove the note of damage; the next start will have the member replaced");
        }
        Ok(()) | Err(_) => {}
    }
}

fn disk() -> Arc<dyn Vfs> {
    Arc::new(RealVfs)
}

/// Checks that the last replacement is long enough ago to trust the disk with another.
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

/// Returns whether this removed member was in fact replaced, after its request had timed out. If
/// so, hands the directory to the new member, which the next process becomes.
///
/// # Errors
/// The directory cannot be written.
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

/// The peers that a member asks about its replacement.
struct Others<'a> {
    remains: &'a RecoveredIdentity,
    /// This process's own peer URLs.
    own: &'a [String],
    /// The known addresses of the other members, as `host:port`.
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

    /// Asks each peer once. Returns the replacement's status, and the errors of unreachable peers.
    fn ask(
        &mut self,
        damaged: Option<Damaged>,
    ) -> anyhow::Result<(ReplacementStatus, Vec<String>)> {
        self.addresses.retain(|other| !self.own.iter().any(|url| address(url) == address(other)));
        let (mut told, mut silent) = (Vec::new(), Vec::new());
        for address in &self.addresses {
            match inquire(address, damaged, self.tls, REPLY_TIMEOUT) {
                Ok(roster) => told.push(roster),
                Err(error) => silent.push(format!("{:#}", anyhow::Error::from(error))),
            }
        }
        let (fate, found) = fate_by(self.remains, self.own, &told, are_equivalent)?;
        self.addresses.extend(found);
        Ok((fate, silent))
    }
}

/// Retries until the member is replaced, or cannot be.
fn ask(
    config: &ServerConfig,
    remains: &RecoveredIdentity,
    events: &Receiver<ProcessEvent>,
) -> anyhow::Result<Identity> {
    let RecoveredIdentity { identity, directory } = remains;
    let (cluster_id, member) = (identity.cluster_id, identity.me);
    let damaged = Damaged { cluster_id, member, directory: *directory };
    let mut others = Others::new(config, remains);
    let (began, mut stuck) = (Instant::now(), None);
    // The first round only fetches the member list.
    let mut asks = None;
    loop {
        match others.ask(asks)? {
            (ReplacementStatus::Replaced(successor), _) => return Ok(successor),
            (ReplacementStatus::Replaceable, _) => {
                (asks, stuck) = (Some(damaged), None);
                ensure!(
                    began.elapsed() < WAIT_MAX,
                    "the other members did not replace it; the leader's log may say why"
                );
            }
            (ReplacementStatus::Stuck(why), silent) => {
                ensure!(!others.addresses.is_empty(), "there are no others");
                if stuck.get_or_insert_with(Instant::now).elapsed() > STUCK_MAX {
                    bail!("{}", [vec![why], silent].concat().join("; "));
                }
            }
        }
        // No server thread runs yet, so every event is a signal.
        if let Ok(ProcessEvent::Signal(signal @ (SIGINT | SIGTERM))) = events.recv_timeout(PAUSE) {
            tracing::info!(signal, "stopping");
            bail!(Interrupted);
        }
    }
}
