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
    fmt, fs,
    path::Path,
    sync::{Arc, mpsc::Receiver},
    time::{Duration, Instant},
};

use anyhow::{Context, bail, ensure};
use quorate_assembly::{REPLACED_FILE, peer_hints};
use quorate_cli_common::{
    datadir::{OLD_STORE_FILE, STORE_DIR},
    flags::peer_urls::are_equivalent,
    logging::names,
};
use quorate_duties::may_replace_again;
use quorate_etcd_server::{ReplacementStatus, ServerConfig, ServerStartError, fate_by};
use quorate_host::{Identity, OldCopy, RecoveredIdentity, address};
use quorate_net::{Damaged, inquire};
use quorate_raft::NodeId;
use quorate_tls::Tls;
use quorate_vfs::{RealVfs, Vfs, write_durably};
use signal_hook::consts::{SIGINT, SIGTERM};

use super::damage_note::DamageNote;
use crate::server::{ProcessEvent, directories::keep_replaced_files};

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

/// Records that the process of `member` exits because of `damage`.
pub(crate) fn note_end(config: &ServerConfig, member: NodeId, damage: &anyhow::Error) {
    if config.replaces_damaged {
        DamageNote::new(member, damage).write(&RealVfs, &config.data_dir);
    }
}

/// Requests a replacement if the last process exited because of damage. If that fails, returns the
/// damage, and this process continues with its files.
pub(crate) fn resume_replacement(
    config: &ServerConfig,
    events: &Receiver<ProcessEvent>,
) -> Result<Option<String>, Interrupted> {
    let pending = DamageNote::read(&RealVfs, &config.data_dir).and_then(|note| {
        let remains = RecoveredIdentity::find(&disk(), &config.data_dir)?;
        // The note may be about an earlier member that was already replaced.
        let is_own = remains.identity.me == note.member;
        let counts = config.replaces_damaged && is_own && !note.damage.is_over(&RealVfs);
        counts.then_some((remains, note))
    });
    let Some((remains, note)) = pending else {
        DamageNote::remove(&RealVfs, &config.data_dir);
        return Ok(None);
    };
    let Err(error) = replace_noted(config, &remains, &note, events) else { return Ok(None) };
    if error.is::<Interrupted>() {
        return Err(Interrupted);
    }
    if note.is_old_copy {
        tracing::warn!(error = format!("{error:#}"), "this old copy is not replaced now");
        return Ok(None);
    }
    tracing::warn!(error = format!("{error:#}"), "continuing although a file was found damaged");
    Ok(Some(note.text))
}

/// Asks the others to replace this member, whose files have `damage`. On success, the data
/// directory belongs to the new member.
///
/// # Errors
/// The replacement fails or is not allowed, or a signal in `events` causes [`Interrupted`].
pub(crate) fn replace(
    config: &ServerConfig,
    damage: &anyhow::Error,
    events: &Receiver<ProcessEvent>,
) -> anyhow::Result<()> {
    let remains = RecoveredIdentity::find(&disk(), &config.data_dir)
        .context("the owner of the files is unknown")?;
    if let Some(ServerStartError::Generations(cause)) = damage.downcast_ref()
        && cause.is::<OldCopy>()
    {
        mark_store_old(&config.data_dir)?;
    }
    let note = DamageNote::new(remains.identity.me, damage);
    note.write(&RealVfs, &config.data_dir);
    replace_noted(config, &remains, &note, events)
}

/// Keeps the successor of an old copy from running that copy's store of regions. The store's own
/// count can miss it: a copy that has led itself has counted on.
pub(crate) fn mark_store_old(data_dir: &Path) -> anyhow::Result<()> {
    let store = data_dir.join(STORE_DIR);
    if !store.exists() {
        return Ok(());
    }
    let mark = fs::File::create(store.join(OLD_STORE_FILE)).and_then(|_| RealVfs.sync_dir(&store));
    mark.with_context(|| format!("mark {} as an old copy", store.display()))
}

/// Carries out the replacement that the stored `note` calls for.
fn replace_noted(
    config: &ServerConfig,
    remains: &RecoveredIdentity,
    note: &DamageNote,
    events: &Receiver<ProcessEvent>,
) -> anyhow::Result<()> {
    let data_dir = &config.data_dir;
    let damage = &note.text;
    names::learn_own(&remains.identity, &config.name);
    let member = format!("{:x}", note.member.0);
    tracing::warn!(member, damage, "files of this member are damaged");
    let replaced = check_disk(data_dir).and_then(|()| ask(config, remains, events));
    if replaced.as_ref().is_err_and(anyhow::Error::is::<Interrupted>) {
        bail!(Interrupted);
    }
    let given = replaced.and_then(|new| {
        names::learn_own(&new, &config.name);
        let new_member = format!("{:x}", new.me.0);
        keep_replaced_files(data_dir);
        remains.leave_to(new, &disk(), data_dir)?;
        tracing::warn!(member, new_member, "this member was replaced: its process goes on as the new one, and gets all data from the others");
        let record = format!("member {member} by {new_member}: {damage}\n");
        write_durably(&RealVfs, &data_dir.join(REPLACED_FILE), record.as_bytes()).context("record the replacement")
    });
    DamageNote::remove(&RealVfs, data_dir);
    given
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
        let mut told = Vec::new();
        let mut silent = Vec::new();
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
    let cluster_id = identity.cluster_id;
    let member = identity.me;
    let damaged = Damaged { cluster_id, member, directory: *directory };
    let mut others = Others::new(config, remains);
    let began = Instant::now();
    let mut stuck = None;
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
