//! Records the members' data directories in the log.
//!
//! By these records a member refuses a wiped peer that it has never met, and the host's
//! [guard](OldCopyGuard) tells two clusters with the same ids apart. For that, an initial member's
//! record must precede the writes that it acknowledges. So a member proposes the missing records
//! before it serves clients, and again as soon as it meets a late initial member.
//!
//! In accountable mode a record may be a lie. It is then only compared with other logs' records.

use std::sync::Arc;

use quorate_etcd_kv::{Command, MemberDirectories, MemberDirectory};
use quorate_etcd_member::{Bug, ServerConfig};
use quorate_host::{
    AlreadyBootstrapped, Host, HostBuilder, OldCopyGuard, SYSTEM_GROUP, StartError, Waiter,
};
use quorate_node::{DirectoryId, Entry, Envelope, Scope};
use quorate_raft::{EntryKind, Index, NodeId};

use crate::shared::Shared;

/// Passes the directories of the applied state to the host.
///
/// # Errors
/// They name another directory for this member, which must end.
pub(crate) fn learn(
    host: &Arc<Host>,
    config: &ServerConfig,
    committed: &[MemberDirectory],
) -> Result<(), AlreadyBootstrapped> {
    let committed = to_host(committed);
    if config.is_accountable {
        OldCopyGuard::of(host).note_committed(&committed);
        return Ok(());
    }
    host.learn_directories(committed)
}

/// Shows the guard the records behind `applied`, and has it follow the log from now on.
///
/// # Errors
/// The log cannot be read.
pub(crate) fn read_log(opening: &mut HostBuilder, applied: Index) -> Result<(), StartError> {
    let guard = OldCopyGuard::of(opening.host());
    if !has_other_founders(opening.host()) {
        return Ok(());
    }
    guard.read_directories_with(recorded_in);
    if guard.has_all_founders() {
        return Ok(());
    }
    let mut index = applied.max(opening.log_base(SYSTEM_GROUP).index);
    opening.check_unapplied(applied, |entry: &Entry| {
        index = index.next();
        guard.note_unapplied(index, entry);
        Ok(())
    })
}

/// Tells the guard whether the mode refuses records. Call it at the start; [`tick`] repeats it.
pub(crate) fn follow_mode(shared: &Shared) {
    if shared.account.is_some() && !shared.old_copy.has_all_founders() {
        shared.old_copy.set_refusing_records(!takes_records(shared));
    }
}

/// Proposes the directories that only this member knows. A member that was down then learns them
/// from the log before it can meet a peer with a replaced directory.
pub(crate) fn tick(shared: &Shared) {
    follow_mode(shared);
    if shared.replica.status.leader().is_none() {
        return;
    }
    let Some(mut known) = shared.host.directories_to_propose() else { return };
    // The host has learnt none of this mode's records, and only those of initial members are used.
    if shared.config.is_accountable {
        known = shared.old_copy.unrecorded_founders();
    }
    let Some(command) = record(shared, &known) else { return shared.host.directories_proposed() };
    let host = Arc::clone(&shared.host);
    let then = Waiter::Call(Box::new(move |_| host.directories_proposed()));
    shared.propose(&command, Scope::Anywhere, Some(then));
}

/// The record of the initial members that this member knows and its state lacks, if there are any.
pub(crate) fn due_for_founders(shared: &Shared) -> Option<Command> {
    if !has_other_founders(&shared.host) {
        return None;
    }
    record(shared, &shared.old_copy.unrecorded_founders())
}

/// Follows the first contact with `peer`, before its first message. Without a leader, the proposal
/// waits for the election in which that peer may vote.
pub(crate) fn met_first(shared: &Shared, peer: NodeId) {
    // A member that has not caught up proposes the record before it serves.
    if shared.readiness.has_caught_up()
        && shared.host.identity.members.contains_key(&peer)
        && let Some(command) = due_for_founders(shared)
    {
        shared.propose(&command, Scope::Anywhere, None);
    }
}

/// A second cluster of a sole initial member shares no other member with the first.
fn has_other_founders(host: &Host) -> bool {
    host.identity.members.len() > 1
}

fn takes_records(shared: &Shared) -> bool {
    shared.account.as_ref().is_none_or(|account| account.takes_directories())
}

fn record(shared: &Shared, known: &[(NodeId, DirectoryId)]) -> Option<Command> {
    if known.is_empty() || shared.makes(Bug::DirectoriesUntold) || !takes_records(shared) {
        return None;
    }
    let members = known
        .iter()
        .map(|(member, directory)| MemberDirectory { member: member.0, directory: directory.0 });
    Some(Command::MemberDirectories(MemberDirectories { members: members.collect() }))
}

fn recorded_in(entry: &Entry) -> Vec<(NodeId, DirectoryId)> {
    let is_command = entry.meta.kind == EntryKind::Normal;
    let envelope = is_command.then(|| Envelope::open(&entry.payload).ok()).flatten();
    let record = envelope.and_then(|it| MemberDirectories::of_command(it.command));
    record.map_or_default(|it| to_host(&it.members))
}

fn to_host(known: &[MemberDirectory]) -> Vec<(NodeId, DirectoryId)> {
    known.iter().map(|it| (NodeId(it.member), DirectoryId(it.directory))).collect()
}
