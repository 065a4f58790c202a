//! Keeps clients out of a restored cluster until it is whole enough to keep their writes.
//!
//! After `backup restore --others-join` one member has the data, and the others are learners. A
//! write that this member acknowledged alone would be lost with its disk. So the leader clears the
//! [`UnfinishedRestore`] only once a majority of the members votes, and the regions are loaded.
//! A member counts if it votes or awaits its vote, so removing an absent one lowers the majority.

use std::sync::Arc;

use quorate_duties::{HealthFinding, Severity, codes::members::RESTORE_UNFINISHED};
use quorate_etcd_api::backend::ServerError;
use quorate_etcd_kv::{Command, SettingChange, UNFINISHED_RESTORE_SETTING, UnfinishedRestore};
use quorate_host::nanoseconds;
use quorate_node::Scope;
use quorate_raft::{NodeId, Term};

use crate::{members, shared::Shared};

const JOIN_REMEDY: &str = "Start those members with empty data directories and \
    --initial-cluster-state existing. To go on without one, run `quorate ctl member remove ID`, \
    which lowers the majority.";
const LOADER_REMEDY: &str = "Start all members with `--tikv`, and wait. If that member is lost, \
    restore again from the same backup. To go on without the regions, run `quorate ctl settings \
    reset unfinished-restore --force`.";

/// Refuses a client of etcd's API while the restore keeps them out. Unauthenticated callers read the
/// refusal, so it names no member.
pub(crate) fn admit_client(shared: &Shared) -> Result<(), ServerError> {
    #[cold]
    fn refusal(shared: &Shared, fact: UnfinishedRestore) -> ServerError {
        let why = if !has_majority(shared) {
            "a majority of the members has yet to join. Start them, or remove the absent ones with \
             `quorate ctl member remove`"
        } else if fact.loader.is_some() {
            "the regions are not loaded yet"
        } else {
            "it is about to end"
        };
        ServerError::RestoreUnfinished(format!("{why}; see `quorate ctl doctor`"))
    }
    let fact = shared.state.reader.load().unfinished_restore();
    if fact.awaits_members { Err(refusal(shared, fact)) } else { Ok(()) }
}

/// Refuses a client until a majority has signed the state, if the backup had certified commits.
pub(crate) fn admit_if_certified(shared: &Shared) -> Result<(), ServerError> {
    let inherits = shared.account.as_ref().is_some_and(|it| it.inherits_certified_commits());
    if inherits && !shared.certified.has_certificate() {
        let why = "commits are not certified again yet; see `quorate ctl doctor`";
        return Err(ServerError::RestoreUnfinished(why.to_owned()));
    }
    Ok(())
}

/// Refuses an operator's change of the fact, unless it only gives up the regions.
pub(crate) fn check_change(shared: &Shared, change: &SettingChange) -> Result<(), ServerError> {
    let now = shared.state.reader.load().unfinished_restore();
    if change.name != UNFINISHED_RESTORE_SETTING
        || UnfinishedRestore::of(&change.value) == now.without_loader()
    {
        return Ok(());
    }
    Err(ServerError::Refused(format!(
        "only a restore sets {UNFINISHED_RESTORE_SETTING}: use `quorate ctl settings reset`"
    )))
}

/// Whether the voters are a majority of the members that are meant to vote.
pub(crate) fn has_majority(shared: &Shared) -> bool {
    let membership = shared.replica.members();
    let has_data = |node: &&NodeId| !node.is_witness();
    let voters = membership.voters.iter().filter(has_data).count();
    let absent = members::awaiting_vote(shared).iter().filter(has_data).count();
    membership.voters_outgoing.is_empty() && voters > absent
}

/// Lets clients in, if that is due. The leader of `term` calls this periodically.
pub(crate) fn finish(shared: &Arc<Shared>, term: Term) {
    let reader = shared.state.reader.load();
    let fact = reader.unfinished_restore();
    if !fact.awaits_members || fact.loader.is_some() || !has_majority(shared) {
        return;
    }
    let Ok(change) = reader.restore_step(UnfinishedRestore::default()) else { return };
    // No client could renew a lease so far, so each gets its whole time from now on.
    let mut lessor = shared.lessor.lock();
    if lessor.primary_term() == Some(term.0) {
        let extend_ns = nanoseconds(shared.config.election_timeout);
        lessor.promote(shared.host.clock.now().0, extend_ns, term.0);
    }
    drop(lessor);
    tracing::info!("the restore is finished; clients are let in");
    shared.propose(&Command::Setting(change), Scope::LeaderOf(term), None);
}

/// One finding for each step that the restore waits for.
pub(crate) fn findings(shared: &Shared) -> Vec<HealthFinding> {
    let fact = shared.state.reader.load().unfinished_restore();
    if !fact.stands() {
        return Vec::new();
    }
    let finding =
        |what, remedy| RESTORE_UNFINISHED.finding(Severity::Critical, what).with_remedy(remedy);
    let listed = members::list(shared);
    let mut findings = Vec::new();
    if fact.awaits_members && !has_majority(shared) {
        let awaited = members::awaiting_vote(shared);
        let absent = listed.iter().filter(|it| awaited.contains(&NodeId(it.id)));
        let absent: Vec<_> =
            absent.map(|it| format!("{:x} at {}", it.id, it.peer_ur_ls.join(","))).collect();
        let what = format!(
            "Clients are refused until a majority of the members has the restored data. These \
             have not joined yet: {}.",
            absent.join("; ")
        );
        findings.push(finding(what, JOIN_REMEDY));
    }
    if let Some(loader) = fact.loader {
        let what = match listed.iter().find(|it| it.id == loader) {
            Some(member) => format!("member {} has yet to load them", member.name),
            None => format!("member {loader:x} has left before it had loaded them"),
        };
        findings.push(finding(format!("The regions are not restored: {what}."), LOADER_REMEDY));
    }
    findings
}
