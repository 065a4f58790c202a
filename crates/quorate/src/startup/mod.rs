//! Opens a member's directory, and recovers its groups.

mod backup_info;
mod bootstrap;
mod force;
mod group_backup;
mod join;
mod local_file;
mod restore;
#[cfg(test)]
mod tests;

use std::{
    any::TypeId,
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, atomic::Ordering::SeqCst},
};

use anyhow::ensure;
use quorate_host::{
    ApplyLoop, Env, GuardSettings, HostBuilder, Identity, LogLoop, OldCopyGuard, RaftLoop,
    RecoveredIdentity, SYSTEM_GROUP,
};
use quorate_vfs::Vfs;

pub use self::{backup_info::BackupInfo, restore::RestoreOptions};
pub(crate) use self::{
    bootstrap::{check_bootstrapped_once, mark_bootstrapped_twice},
    group_backup::GroupBackup,
    join::{Admitted, admission, admit, replace_damaged},
    local_file::{Incarnation, LocalFile},
    restore::{PLAUSIBLE_MICROS, backup_file, group_of_file, micros, restore, wall_time},
};
use crate::{
    Config, FatalKind, StateMachine, Witness, command,
    error::REPLACE_ADVICE,
    log::LogReader,
    process::{Counters, Group, Process, ReplicaPhase, Router, Surroundings},
    replicated::{Replicated, SharedState},
    reserve::Reserve,
    simulation::Sides,
    snapshot,
};

/// The version of commands that releases without the file `library` announce.
const FIRST_COMMAND_VERSION: u8 = 1;

/// A member whose first group has no state machine yet.
#[derive(Debug)]
pub(crate) struct Recovered {
    pub(crate) process: Arc<Process>,
    raft: RaftLoop,
    log: LogLoop,
    /// Whether the log has no record of the first group.
    is_new: bool,
}

/// A member that is ready to be driven.
pub(crate) struct Opened<M: StateMachine> {
    pub(crate) sides: Sides<M>,
    pub(crate) process: Arc<Process>,
    pub(crate) state: Arc<SharedState<M>>,
}

impl Recovered {
    /// Gives the first group its state machine.
    pub(crate) fn attach<M: StateMachine>(self, machine: M) -> anyhow::Result<Opened<M>> {
        let Self { process, raft, log, is_new } = self;
        check_role::<M>(&process).map_err(|error| FatalKind::Config.or(error))?;
        if is_new {
            check_empty(&process, &machine)?;
        }
        let apply = attach(&process, &process.first, machine)?;
        process.first.set_phase(ReplicaPhase::Open);
        let state = Arc::clone(apply.machine().state());
        let machine = state.machine()?;
        let pending = Arc::clone(&state.pending);
        let replica = Arc::clone(&process.first.replica);
        Ok(Opened { sides: Sides { replica, machine, pending, raft, log, apply }, process, state })
    }
}

/// Restores a group's state machine, and returns its apply loop.
pub(crate) fn attach<M: StateMachine>(
    process: &Process,
    group: &Arc<Group>,
    machine: M,
) -> anyhow::Result<ApplyLoop<Replicated<M>>> {
    let replicated = Replicated::open(process, Arc::clone(group), machine)?;
    *group.state.lock() = Some(Arc::downgrade(replicated.state()) as _);
    Ok(ApplyLoop::new(Arc::clone(&group.replica), replicated))
}

/// With a new log, an on-disk state of another cluster would make the member skip commands.
pub(crate) fn check_empty(process: &Process, machine: &impl StateMachine) -> anyhow::Result<()> {
    let applied = machine.applied_on_disk().unwrap_or(0);
    ensure!(
        applied == 0 || process.local.lock().is_successor,
        FatalKind::Mismatch.error(format!(
            "the state machine has applied index {applied}, but {} has no log of it: put that \
             directory back, or delete the state machine's files",
            process.config.data_dir.display()
        ))
    );
    Ok(())
}

/// A witness would answer reads from an empty state, and another member with a [`Witness`] would
/// send empty snapshots.
pub(crate) fn check_role<M: StateMachine>(process: &Process) -> anyhow::Result<()> {
    let me = process.config.me;
    let holds_nothing = TypeId::of::<M>() == TypeId::of::<Witness>();
    if process.host.identity.me.is_witness() {
        ensure!(holds_nothing, "member {me} is a witness: its state machine must be `Witness`");
    } else {
        ensure!(
            !holds_nothing,
            "member {me} is not a witness: give it the program's state machine"
        );
    }
    Ok(())
}

/// The configured identity, if all settings are valid.
fn checked_identity(config: &Config) -> anyhow::Result<Identity> {
    let identity = config.identity().and_then(|it| config.check(&it).map(|()| it));
    identity.map_err(|error| FatalKind::Config.or(error))
}

/// Whether a member has claimed the directory.
pub(crate) fn is_used(vfs: &dyn Vfs, config: &Config) -> bool {
    vfs.list(&config.data_dir).is_ok_and(|names| names.iter().any(|name| name == "identity"))
}

/// Recovers a member. `admitted` is its identity, if the cluster has just assigned one.
pub(crate) fn open(
    config: &Config,
    env: Env,
    admitted: Option<Admitted>,
) -> anyhow::Result<Recovered> {
    let configured = checked_identity(config)?;
    let is_used = is_used(&*env.vfs, config);
    ensure!(is_used || admitted.is_some() || config.seeds.is_none(), "no member has admitted it");
    let stored = RecoveredIdentity::find(&env.vfs, &config.data_dir).map(|it| it.identity);
    let found = if is_used { LocalFile::read(&*env.vfs, &config.data_dir)? } else { None };
    check_owner(config, stored.as_ref(), found.as_ref()).map_err(|it| FatalKind::Config.or(it))?;
    // Releases without the file `library` kept their snapshot in redb.
    ensure!(config.has_redb || !is_used || found.is_some(), needs_redb(config));
    let mut local = found.clone().unwrap_or_else(|| LocalFile {
        id: config.me,
        name_hash: config.name_hash(),
        oldest_version: if is_used { FIRST_COMMAND_VERSION } else { command::VERSION },
        ..LocalFile::default()
    });
    let identity = if let Some(Admitted { identity, hints }) = admitted {
        (local.cluster_id, local.hints) = (identity.cluster_id, hints);
        identity
    } else {
        stored.unwrap_or(configured)
    };
    let router = Router::new(env.peers, env.clock.clone());
    let env = Env { peers: Arc::clone(&router) as _, ..env };
    let counters = Arc::<Counters>::default();
    let host = config.host(local.oldest_version);
    let observer = Arc::clone(&counters);
    let mut reader = LogReader::default();
    let reserve = &Reserve::new(&env.vfs, &config.data_dir, config.wal().segment_bytes);
    let open_log =
        |vfs: &_, wal| crate::log::open(config, vfs, wal).map(|it| reader.share(it, reserve));
    let mut opening =
        HostBuilder::open_with_log(host, identity, config.wal(), env, observer, open_log)?;
    // The host refuses it too, but by then the files of the real owner would be replaced.
    ensure!(
        is_used || opening.groups().next().is_none(),
        FatalKind::Mismatch.error(format!(
            "{} has a log, and its file `identity` is lost. Put it back, or {REPLACE_ADVICE}",
            config.data_dir.display()
        ))
    );
    force::check(config, &mut opening)?;
    let host = Arc::clone(opening.host());
    reserve.bind(&host);
    OldCopyGuard::of(&host).open(GuardSettings {
        name: config.me.to_string(),
        answering_version: None,
        // A job could outlive the member, and overwrite the file of its next start.
        writes_in_jobs: false,
        bears_damage: false,
        distrusts_peers: false,
    })?;
    if local.cluster_id != host.identity.cluster_id {
        (local.cluster_id, local.hints) = (host.identity.cluster_id, Vec::new());
    }
    // Before the directory is claimed, so that a member that joined is never without it.
    if found.as_ref() != Some(&local) {
        local.write(&*host.vfs, &config.data_dir)?;
    }
    let ids: BTreeSet<_> = opening.groups().collect();
    let is_new = !ids.contains(&SYSTEM_GROUP);
    let ids: Vec<_> = is_new.then_some(SYSTEM_GROUP).into_iter().chain(ids).collect();
    snapshot::tidy(&host, &ids)?;
    let may_be_in_redb = local.oldest_version == FIRST_COMMAND_VERSION;
    let mut groups = BTreeMap::new();
    let news = Arc::default();
    let fence = &router.fence;
    let shutdown = &Arc::default();
    let shared =
        Surroundings { host: &host, news: &news, reader: &reader, fence, reserve, shutdown };
    for id in ids {
        let logged = opening.membership(id).filter(|_| id != SYSTEM_GROUP).cloned();
        let state = opening.open_bare_state(id, may_be_in_redb && config.has_redb)?;
        let number = opening.draw();
        let (group, mut installed) = Group::new(
            shared,
            id,
            local.incarnations.get(host.identity.cluster_id, host.identity.me, id.0).number,
            logged.unwrap_or_else(|| host.identity.membership()),
            state,
            number,
        )?;
        if id == SYSTEM_GROUP || !config.groups.bears_damage {
            group.store.check()?;
        }
        // The start that was to move the snapshot has ended early. That is no damage to repair.
        let lacks_snapshot = group.store.applied().index.0 == 0 && opening.log_base(id).index.0 > 0;
        if id == SYSTEM_GROUP && may_be_in_redb && lacks_snapshot {
            ensure!(config.has_redb, needs_redb(config));
        }
        if opening.forces() {
            if id == SYSTEM_GROUP {
                opening.begin_forcing()?;
            }
            opening.log(id).map_or(Ok(()), |log| force::skip_indexes(&group, log))?;
            installed = group.store.installed().or(installed);
        }
        let mut applied = group.store.applied();
        let base = opening.log_base(id);
        // The replica fails, and the other groups run.
        if id != SYSTEM_GROUP && config.groups.factory.is_some() && applied.index < base.index {
            group.store.note_gap();
            group.replica.set_applied(base.index.0);
            (applied, installed) = (base, None);
        }
        opening.add(&group.replica, applied, installed, config.group(id));
        groups.insert(id, group);
    }
    let process = Process::new(config.clone(), groups, local, router, counters, opening.draw())?;
    process.find_set_aside()?;
    process.find_staged()?;
    process.update_routes(true);
    let node = config.node(host.identity.me, opening.draw());
    let seed = opening.draw();
    opening.free_inherited_ids()?;
    let (raft, log) = opening.start(node, seed)?;
    process.guard().check_start()?;
    process.guard().count_start(seed)?;
    for group in process.groups() {
        let Some(view) = raft.view(group.replica.group) else { continue };
        group.log_end.store(group.store.past_base(view.last.index.0), SeqCst);
        let before_change = view.membership_index.map_or(u64::MAX, |it| it.0 - 1);
        group.forced_after.store(group.store.forced_after().unwrap_or(before_change), SeqCst);
        let kept = raft.log_bytes(group.replica.group, group.store.applied().index);
        group.log.kept.store(kept, SeqCst);
        group.began_alone.store(view.membership.voters == [host.identity.me].into(), SeqCst);
        group.began_as_member.store(view.membership.contains(group.replica.id()), SeqCst);
    }
    Ok(Recovered { process: Arc::new(process), raft, log, is_new })
}

fn needs_redb(config: &Config) -> anyhow::Error {
    FatalKind::Config.error(format!(
        "{} is from release 0.1.3 or earlier, which kept its snapshot in redb: start it once with \
         a build that has the feature `redb` of the crate `quorate`",
        config.data_dir.display()
    ))
}

/// Checks that the directory belongs to this member of this cluster.
fn check_owner(
    config: &Config,
    stored: Option<&Identity>,
    local: Option<&LocalFile>,
) -> anyhow::Result<()> {
    let data_dir = config.data_dir.display();
    let initial_members: Vec<_> =
        stored.iter().flat_map(|it| it.members.keys()).map(|id| id.0).collect();
    let is_bootstrapped =
        stored.is_some_and(|it| it.cluster_id == config.cluster_id(initial_members.clone()));
    let (id, has_name) = match (local, stored) {
        (Some(local), _) => (local.id, local.name_hash == config.name_hash()),
        (None, Some(stored)) => (stored.me.0, is_bootstrapped),
        (None, None) => return Ok(()),
    };
    let is_unchanged = is_bootstrapped && local.is_none_or(|local| local.hints.is_empty());
    let named: Vec<_> = config.members.keys().copied().collect();
    ensure!(
        !is_unchanged || config.seeds.is_some() || named == initial_members,
        "{data_dir} is the directory of a member of the cluster {initial_members:?}, and the \
         configuration names {named:?}: keep the initial members there, and call \
         `Member::add_voter` or `Member::remove_member`"
    );
    ensure!(
        id == config.me,
        "{data_dir} is the directory of member {id}, and this is member {}",
        config.me
    );
    ensure!(has_name, "{data_dir} is the directory of a cluster with another name");
    Ok(())
}
