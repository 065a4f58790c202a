//! Joining a running cluster: the member list that peers send, and the checks of the new member.

use prost::Message as _;
use quorate_etcd_kv::COMMAND_VERSION;
use quorate_etcd_member::ServerConfig;
use quorate_etcd_member::same_urls;
use quorate_etcd_proto::etcdserverpb::Member;
use quorate_host::{Identity, MemberConfig};
use quorate_raft::NodeId;
use std::collections::BTreeSet;

use super::{JoinError, list};
use crate::shared::Shared;

/// The member list that a member sends to a joining one.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct MemberListing {
    #[prost(uint64, tag = "1")]
    pub(crate) cluster_id: u64,
    #[prost(message, repeated, tag = "2")]
    pub(crate) members: Vec<Member>,
    /// The newest version of commands that may be in the log.
    #[prost(uint32, tag = "3")]
    pub(crate) command_version: u32,
    /// The sender's applied index.
    #[prost(uint64, tag = "4")]
    pub(crate) applied: u64,
    /// The sender's id.
    #[prost(uint64, tag = "5")]
    pub(crate) told_by: u64,
    /// The voters of which the sender knows no start. Release 0.1.3 names none.
    #[prost(uint64, repeated, tag = "6")]
    pub(crate) never_met: Vec<u64>,
    /// Tells the sender's process from another one of the same member. Release 0.6.0 sends none.
    #[prost(uint32, tag = "7")]
    pub(crate) process: u32,
}

impl MemberListing {
    /// Decodes the lists that members sent.
    ///
    /// # Errors
    /// One of them is malformed.
    pub(crate) fn read(told: &[Vec<u8>]) -> Result<Vec<Self>, JoinError> {
        let read = told.iter().map(|told| Self::decode(&**told)).collect::<Result<Vec<_>, _>>();
        read.map_err(JoinError::Malformed)
    }

    /// The list with the highest applied index.
    ///
    /// # Errors
    /// There is no list, or this program is too old for the cluster.
    pub(crate) fn newest(rosters: Vec<Self>) -> Result<Self, JoinError> {
        let newest = rosters.into_iter().max_by_key(|roster| roster.applied);
        let newest = newest.ok_or(JoinError::NoAnswer)?;
        let version = newest.command_version;
        if version > COMMAND_VERSION.into() {
            return Err(JoinError::TooOld(version));
        }
        Ok(newest)
    }

    /// The identity of a member that starts with an empty directory: it knows the voters. It is one
    /// of them only if the cluster was bootstrapped with it, since no entry will tell it so.
    pub(crate) fn identity_of(&self, me: NodeId) -> Identity {
        let is_added = |one: &Member| one.id == me.0 && one.name.is_empty();
        let others = self.members.iter().filter(|one| !is_added(one) && !one.is_learner);
        let other = |member: &Member| {
            let id = NodeId(member.id);
            let peer_urls = member.peer_ur_ls.clone();
            (id, MemberConfig { id, name: member.name.clone(), peer_urls })
        };
        Identity { cluster_id: self.cluster_id, me, members: others.map(other).collect() }
    }
}

/// Encodes the member list, which [`join`] reads.
pub(crate) fn roster(shared: &Shared) -> Vec<u8> {
    let cluster_id = shared.host.identity.cluster_id;
    let command_version =
        shared.state.reader.load().feature_level().unwrap_or(COMMAND_VERSION).into();
    let applied = shared.state.reader.load().applied().index;
    let members = list(shared);
    let told_by = shared.host.identity.me.0;
    let has_started = |one: &Member| {
        !one.client_ur_ls.is_empty() || shared.host.knows_any_directory(NodeId(one.id))
    };
    let never_met = members.iter().filter(|one| !one.is_learner && !has_started(one));
    let never_met = never_met.map(|one| one.id).collect();
    let process = shared.old_copy.process_tag();
    MemberListing { cluster_id, members, command_version, applied, told_by, never_met, process }
        .encode_to_vec()
}

/// The identity of a new member: the one that was added with its peer URLs, according to the most
/// recent of the lists in `told`. The configuration's other members only say whom to ask, so a file
/// from before a change of members still serves.
///
/// # Errors
/// It was not added, or has run before.
pub fn join(config: &ServerConfig, told: &[Vec<u8>]) -> Result<Identity, JoinError> {
    join_by(config, told, |one, other| one == other)
}

/// The same as [`join`], where `same` says whether two spellings of a peer URL are equivalent.
///
/// # Errors
/// Those of [`join`].
pub fn join_by(
    config: &ServerConfig,
    told: &[Vec<u8>],
    same: impl Fn(&str, &str) -> bool,
) -> Result<Identity, JoinError> {
    let rosters = MemberListing::read(told)?;
    // After a restore, a host of the lost cluster or of an earlier attempt may answer too. Its log
    // is another, so a higher applied index says nothing.
    let clusters: BTreeSet<_> = rosters.iter().map(|it| it.cluster_id).collect();
    let outcomes: Vec<_> = clusters
        .into_iter()
        .map(|id| {
            let own: Vec<_> = rosters.iter().filter(|it| it.cluster_id == id).cloned().collect();
            (own.iter().map(|it| it.applied).max(), join_cluster(config, &own, &same))
        })
        .collect();
    let awaiting: Vec<_> =
        outcomes.iter().filter_map(|(_, it)| Some(it.as_ref().ok()?.cluster_id)).collect();
    if awaiting.len() > 1 {
        return Err(JoinError::SeveralClusters(awaiting));
    }
    let outcome = outcomes.into_iter().max_by_key(|(applied, it)| (it.is_ok(), *applied));
    outcome.ok_or(JoinError::NoAnswer)?.1
}

/// Joins by the lists of one cluster's members.
fn join_cluster(
    config: &ServerConfig,
    rosters: &[MemberListing],
    same: &impl Fn(&str, &str) -> bool,
) -> Result<Identity, JoinError> {
    let roster = MemberListing::newest(rosters.to_vec())?;
    let members = &roster.members;
    // Members that have not started have no name yet, and stand there together.
    let nameless = config.initial_cluster.get("").into_iter().flatten();
    let nameless = nameless.map(|url| ("", std::slice::from_ref(url)));
    let named = config.initial_cluster.iter().filter(|(name, _)| !name.is_empty());
    let told: Vec<_> =
        named.map(|(name, urls)| (name.as_str(), &urls[..])).chain(nameless).collect();
    let mut taken = BTreeSet::new();
    let mut own = None;
    for (name, urls) in &told {
        let Some(member) = find(members, urls, same)? else {
            if *name == config.name {
                return Err(JoinError::NotAdded { name: config.name.clone(), urls: urls.to_vec() });
            }
            continue;
        };
        if !taken.insert(member.id) {
            return Err(JoinError::NamedTwice(member.peer_ur_ls.clone()));
        }
        own = own.or((*name == config.name).then_some(member));
    }
    let own = own.ok_or_else(|| JoinError::NotNamed(config.name.clone()))?;
    if taken.len() < told.len().max(members.len()) {
        tracing::warn!(
            "--initial-cluster is out of date; the cluster's own list of members counts"
        );
    }
    // An added member has no name before its first start; an initial member has one all along.
    if !own.name.is_empty() {
        check_never_started(own.id, &roster, rosters)?;
    }
    Ok(roster.identity_of(NodeId(own.id)))
}

/// The member with these peer URLs: with this spelling, or else the only one with an equivalent.
fn find<'a>(
    members: &'a [Member],
    urls: &[String],
    same: &impl Fn(&str, &str) -> bool,
) -> Result<Option<&'a Member>, JoinError> {
    if let Some(exact) = members.iter().find(|one| same_urls(&one.peer_ur_ls, urls, |_, _| false)) {
        return Ok(Some(exact));
    }
    let mut equivalent = members.iter().filter(|one| same_urls(&one.peer_ur_ls, urls, same));
    let first = equivalent.next();
    if equivalent.next().is_some() {
        return Err(JoinError::Ambiguous(urls.to_vec()));
    }
    Ok(first)
}

/// Makes sure that an initial member with an empty directory has forgotten nothing.
///
/// Members record each other durably before they exchange a message. So if the voters that did not
/// answer are no quorum together with it, and no other knows it, it was never part of a quorum.
fn check_never_started(
    id: u64,
    newest: &MemberListing,
    rosters: &[MemberListing],
) -> Result<(), JoinError> {
    if !rosters.iter().all(|roster| roster.never_met.contains(&id)) {
        return Err(JoinError::StartedBefore(id));
    }
    let voters = || newest.members.iter().filter(|one| !one.is_learner);
    let is_silent = |one: &&Member| one.id != id && rosters.iter().all(|it| it.told_by != one.id);
    let silent: Vec<_> =
        voters().filter(is_silent).filter_map(|one| one.peer_ur_ls.first().cloned()).collect();
    if 2 * (silent.len() + 1) > voters().count() {
        return Err(JoinError::TooFewAnswers { id, silent });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(id: u64, is_learner: bool) -> Member {
        let peer_ur_ls = vec![format!("http://m{id}:2380")];
        Member { id, peer_ur_ls, is_learner, ..Member::default() }
    }

    fn roster(command_version: u32) -> Vec<u8> {
        let members = vec![member(1, false), member(2, true), member(3, true)];
        let roster =
            MemberListing { cluster_id: 9, members, command_version, ..MemberListing::default() };
        MemberListing { applied: 5, told_by: 1, ..roster }.encode_to_vec()
    }

    fn config(ids: &[u64]) -> ServerConfig {
        let of = |id: &u64| (format!("m{id}"), vec![format!("http://m{id}:2380")]);
        let initial_cluster = ids.iter().map(of).collect();
        ServerConfig { name: "m3".into(), initial_cluster, ..ServerConfig::default() }
    }

    #[test]
    fn a_new_member_is_the_one_that_was_added_with_its_urls() {
        // A lagging member may still list a removed one.
        let removed = Member { id: 7, ..member(3, true) };
        let old =
            MemberListing { cluster_id: 9, members: vec![removed], ..MemberListing::default() };
        let old = old.encode_to_vec();
        let joined = join(&config(&[1, 2, 3]), &[old, roster(1)]).unwrap();
        assert_eq!((joined.cluster_id, joined.me), (9, NodeId(3)));
        assert_eq!(joined.members.into_keys().collect::<Vec<_>>(), [NodeId(1)], "the voters");
    }

    #[test]
    fn joiner_ignores_a_lost_cluster_and_does_not_choose_between_two_restores() {
        let other = |name: &str| {
            let members = vec![member(2, false), Member { name: name.into(), ..member(3, true) }];
            MemberListing { cluster_id: 8, members, applied: 900, ..MemberListing::default() }
                .encode_to_vec()
        };
        let config = config(&[1, 2, 3]);
        assert_eq!(join(&config, &[other("m3"), roster(1)]).unwrap().cluster_id, 9);
        let refusal = join(&config, &[other(""), roster(1)]).unwrap_err();
        assert!(matches!(refusal, JoinError::SeveralClusters(ids) if ids == [8, 9]));
    }

    #[test]
    fn joiner_may_spell_peer_urls_differently() {
        let same = |one: &str, other: &str| one.eq_ignore_ascii_case(other);
        let respelled = |name: &str, url: &str| {
            let mut config = config(&[1, 2, 3]);
            config.initial_cluster.insert(name.into(), vec![url.into()]);
            join_by(&config, &[roster(1)], same).map(|identity| identity.me)
        };
        assert_eq!(respelled("m3", "http://M3:2380").unwrap(), NodeId(3));
        assert_eq!(respelled("m1", "http://M1:2380").unwrap(), NodeId(3));
        assert!(respelled("m3", "http://M2:2380").unwrap_err().to_string().contains("twice"));
        let members = [member(1, false), member(2, false)];
        let found = |url: &str| find(&members, &[url.into()], &|_, _| true);
        assert_eq!(found("http://m2:2380").unwrap(), Some(&members[1]));
        assert!(found("http://any:2380").unwrap_err().to_string().contains("several members"));
    }

    #[test]
    fn initial_member_starts_late_only_if_no_quorum_can_have_met_it() {
        let told = |told_by: u64, never_met: &[u64]| {
            let members = (1..=5).map(|id| Member { name: format!("m{id}"), ..member(id, false) });
            let members = members.collect();
            let never_met = never_met.to_vec();
            MemberListing { members, told_by, never_met, ..MemberListing::default() }
                .encode_to_vec()
        };
        let late = |told: &[Vec<u8>]| join(&config(&[1, 2, 3, 4, 5]), told);
        let identity = late(&[told(1, &[3]), told(2, &[3]), told(4, &[3])]).unwrap();
        assert_eq!((identity.me, identity.members.len()), (NodeId(3), 5));
        let met = late(&[told(1, &[3]), told(2, &[]), told(4, &[3])]).unwrap_err();
        assert!(met.to_string().contains("member replace 3"), "{met}");
        let unsure = late(&[told(1, &[3]), told(2, &[3]), told(2, &[3])]).unwrap_err();
        assert!(unsure.to_string().contains("http://m4:2380,http://m5:2380"), "{unsure}");
    }

    #[test]
    fn list_from_before_a_change_of_members_still_joins() {
        for ids in [&[1, 2, 3, 4][..], &[1, 3]] {
            assert_eq!(join(&config(ids), &[roster(1)]).unwrap().me, NodeId(3));
        }
    }

    #[test]
    fn join_refuses_unadded_members_and_wrong_lists() {
        let refusal = |ids: &[u64], told: &[u8]| {
            join(&config(ids), &[told.to_vec()]).unwrap_err().to_string()
        };
        let unadded = ServerConfig { name: "m4".into(), ..config(&[1, 2, 3, 4]) };
        assert!(join(&unadded, &[roster(1)]).unwrap_err().to_string().contains("http://m4:2380"));
        assert!(refusal(&[1, 2], &roster(1)).contains("does not name \"m3\""));
        assert!(refusal(&[1, 2, 3], &roster(99)).contains("version 99"));
        let mut started = MemberListing::decode(&*roster(1)).unwrap();
        started.members[2].name = "m3".into();
        assert!(refusal(&[1, 2, 3], &started.encode_to_vec()).contains("member replace 3"));
        assert!(refusal(&[1, 2, 3], b"what").contains("is malformed"));
    }
}
