//! Replaces a member whose files are damaged.
//!
//! 1. Its process fetches the member list from the others and checks whether it can be replaced
//!    ([`fate`]).
//! 2. It requests the replacement ([`Handle::replace`](crate::Handle::replace)), and its
//!    directory's id proves its identity. A member that is connected to the leader is never
//!    replaced, so a copy of its directory cannot harm it.
//! 3. The leader gives the member's store of regions to the new member, which will find it in the
//!    same directory. Below feature level 5 it cannot, and goes on only if the regions can spare it.
//! 4. The leader replaces it in one change. The new id derives from the old id and the directory's,
//!    so retries give the same id.
//! 5. The process sees that it was replaced and continues as the new member.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use quorate_etcd_api::backend::{MembersChange, ServerError};
use quorate_etcd_api::handle::cluster::{check_member_loss, other_store_members};
use quorate_etcd_kv::{Command, StoreChange, StoreCommand};
use quorate_etcd_member::{replacement_id, same_urls};
use quorate_etcd_proto::etcdserverpb::Member;
use quorate_host::{Identity, RecoveredIdentity};
use quorate_node::{DirectoryId, Scope};
use quorate_raft::NodeId;

use super::JoinError;
use super::join::MemberListing;
use super::{addresses, changes, list};
use crate::messages::{ChangeOutcome, ForwardedChange, Requester};
use crate::shared::Shared;

/// Whether a member with damaged files was or can be replaced.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReplacementStatus {
    /// It was replaced, and its process continues with this identity.
    Replaced(Identity),
    /// The other members have a quorum to replace it.
    Replaceable,
    /// It cannot be replaced now, for this reason.
    Stuck(String),
}

/// The status of the damaged member that `remains` identifies and whose process is started with
/// `peer_urls`, according to the member lists in `told`. Also returns the members' addresses,
/// `host:port`.
///
/// # Errors
/// A list is malformed, or this program is too old for the cluster.
pub fn fate(
    remains: &RecoveredIdentity,
    peer_urls: &[String],
    told: &[Vec<u8>],
) -> Result<(ReplacementStatus, BTreeSet<String>), JoinError> {
    fate_by(remains, peer_urls, told, |one, other| one == other)
}

/// The same as [`fate`], where `same` says whether two spellings of a peer URL are equivalent.
///
/// # Errors
/// Those of [`fate`].
pub fn fate_by(
    remains: &RecoveredIdentity,
    peer_urls: &[String],
    told: &[Vec<u8>],
    same: impl Fn(&str, &str) -> bool,
) -> Result<(ReplacementStatus, BTreeSet<String>), JoinError> {
    let RecoveredIdentity { identity, directory } = remains;
    let mut rosters = MemberListing::read(told)?;
    // Another cluster may now use one of this cluster's addresses.
    rosters.retain(|roster| roster.cluster_id == identity.cluster_id);
    let answers: BTreeSet<u64> = rosters.iter().map(|roster| roster.told_by).collect();
    if answers.is_empty() {
        return Ok((
            ReplacementStatus::Stuck("no other member answers".to_owned()),
            BTreeSet::new(),
        ));
    }
    let roster = MemberListing::newest(rosters)?;
    let found = addresses(&roster.members).into_values().collect();
    let me = identity.me;
    let new = replacement_id(identity.me, *directory);
    let by_id: BTreeMap<u64, &Member> = roster.members.iter().map(|one| (one.id, one)).collect();
    if let Some(new) = by_id.get(&new.0) {
        // A member publishes its name when it starts.
        let has_started = !new.name.is_empty();
        let elsewhere = "it was replaced, and the new member has started already, from another directory or by another process";
        let fate = if has_started {
            ReplacementStatus::Stuck(elsewhere.to_owned())
        } else {
            ReplacementStatus::Replaced(roster.identity_of(NodeId(new.id)))
        };
        return Ok((fate, found));
    }
    let Some(listed) = by_id.get(&me.0) else {
        // Or the answering members lag. A removed member learns of its removal when it runs.
        let why = "it is not in the other members' member list: it may have been removed";
        return Ok((ReplacementStatus::Stuck(why.to_owned()), found));
    };
    let voters: Vec<_> = roster.members.iter().filter(|one| !one.is_learner).collect();
    let there = voters.iter().filter(|one| one.id != me.0 && answers.contains(&one.id)).count();
    let stuck = if !same_urls(&listed.peer_ur_ls, peer_urls, same) {
        let theirs = listed.peer_ur_ls.join(",");
        let ours = peer_urls.join(",");
        Some(format!(
            "the other members list it at {theirs}, but this process is started for {ours:?}: is the directory a copy?"
        ))
    } else if 2 * there <= voters.len() {
        let all = voters.len();
        Some(format!("{there} of {all} voters answer, which is not a majority without this member"))
    } else {
        None
    };
    Ok((stuck.map_or(ReplacementStatus::Replaceable, ReplacementStatus::Stuck), found))
}

/// Takes a damaged member's request to be replaced. Only the leader acts on it; the [member
/// list](MemberListing) shows the outcome.
pub(crate) fn replace(shared: &Arc<Shared>, damaged: NodeId, directory: DirectoryId) {
    let members = shared.replica.members();
    let new = replacement_id(damaged, directory);
    let is_wanted = members.contains(damaged) && !members.contains(new);
    // This member is running, so the request comes from a copy of its directory.
    let is_own = damaged == shared.host.identity.me;
    if is_own || !is_wanted || shared.replica.status.leads().is_none() {
        return;
    }
    let member = format!("{:x}", damaged.0);
    if !shared.host.knows(damaged, directory) {
        if shared.impostors.lock().is_due(shared.host.clock.now()) {
            tracing::warn!(
                member,
                "a peer asked to replace a member, but is not verified to be that member"
            );
        }
        return;
    }
    let relies_on = match prepare(shared, damaged, new) {
        Ok((None, relies_on)) => relies_on,
        // The member asks again, and has no store to lose by then.
        Ok((change, _)) => {
            shared.propose(&Command::Stores(StoreCommand { change }), Scope::Anywhere, None);
            return;
        }
        Err(error) => {
            if shared.impostors.lock().is_due(shared.host.clock.now()) {
                tracing::warn!(member, %error, "a member with damaged files is not replaced");
            }
            return;
        }
    };
    let then = move |changed| {
        let new_member = format!("{:x}", new.0);
        let outcome = match changed {
            ChangeOutcome::Done => "done".to_owned(),
            ChangeOutcome::Refused(why) => format!("refused: {why}"),
            ChangeOutcome::TryAgain => "not yet".to_owned(),
            ChangeOutcome::Unknown => "unknown".to_owned(),
        };
        tracing::warn!(member, new_member, outcome, "a member with damaged files is replaced");
    };
    let change = MembersChange::Replace(damaged.0);
    let requester = Requester::Member(damaged);
    changes::make(shared, ForwardedChange { id: new.0, change, requester, relies_on }, then);
}

/// The handover of the store, if that is still to be made, and the members that the replacement
/// relies on if the store is retired instead.
fn prepare(
    shared: &Shared,
    old: NodeId,
    new: NodeId,
) -> Result<(Option<StoreChange>, Vec<u64>), ServerError> {
    let reader = shared.state.reader.load();
    let table = reader.store_table()?;
    let level = reader.feature_level()?;
    let handover = table.as_ref().and_then(|table| table.handover(level, old.0, new.0));
    let relies_on = other_store_members(&reader, &list(shared), old.0)?;
    if handover.is_none() {
        check_member_loss(&shared.metrics.subsystems, table.as_ref(), old.0)?;
    }
    Ok((handover, relies_on))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use prost::Message as _;

    use super::*;

    /// The list of a member at `applied`, whose last digit is the sender's id.
    fn roster(cluster_id: u64, ids: &[u64], applied: u64) -> Vec<u8> {
        let member = |id: &u64| {
            let peer_ur_ls = vec![format!("http://m{id}:2380")];
            Member { id: *id, peer_ur_ls, ..Member::default() }
        };
        let members = ids.iter().map(member).collect();
        let told_by = applied % 10;
        MemberListing { cluster_id, members, applied, told_by, ..MemberListing::default() }
            .encode_to_vec()
    }

    #[test]
    fn a_damaged_member_looks_before_it_asks() {
        let me = NodeId(1);
        let directory = DirectoryId(5);
        let identity = Identity { cluster_id: 9, me, members: BTreeMap::new() };
        let remains = RecoveredIdentity { identity, directory };
        let own = ["http://m1:2380".to_owned()];
        let judge = |urls: &[String], told: &[Vec<u8>]| fate(&remains, urls, told).unwrap().0;
        let stuck = |urls: &[String], told: &[Vec<u8>]| {
            let ReplacementStatus::Stuck(why) = judge(urls, told) else {
                panic!("it can be replaced")
            };
            why
        };
        let here = roster(9, &[1, 2, 3], 72);
        let there = roster(9, &[1, 2, 3], 73);
        assert_eq!(judge(&own, &[here.clone(), there]), ReplacementStatus::Replaceable);
        assert!(stuck(&own, std::slice::from_ref(&here)).starts_with("1 of 3 voters answer"));
        let elsewhere = ["http://copy:2380".to_owned()];
        assert!(stuck(&elsewhere, &[here.clone(), here.clone()]).ends_with("a copy?"));
        let foreign = roster(8, &[2, 3], 99);
        assert!(stuck(&own, std::slice::from_ref(&foreign)).starts_with("no other member answers"));
        let told = [here, roster(9, &[2, 3], 82), foreign];
        assert!(stuck(&own, &told).starts_with("it is not in the other members' member list"));
        let new = replacement_id(me, directory);
        let ReplacementStatus::Replaced(identity) = judge(&own, &[roster(9, &[2, 3, new.0], 8)])
        else {
            panic!("it is replaced")
        };
        assert_eq!((identity.me, identity.members.len()), (new, 2));
    }
}
