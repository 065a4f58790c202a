//! Asks etcd for the changes that no watch shows: compactions, leases and users.

use std::{collections::BTreeSet, time::Duration};

use anyhow::Result;
use bytes::Bytes;
use futures_util::future::try_join_all;
use quorate_dial::grpc::Code;
use quorate_etcd_kv::{Command, Reader};
use quorate_etcd_proto::etcdserverpb as pb;
use tokio::time::Instant;

use crate::client::{Member, code};

/// The shortest time between two listings of leases and users.
const LISTING_INTERVAL: Duration = Duration::from_secs(3);
/// The leases that are asked for side by side.
const LEASES_AT_ONCE: usize = 64;
/// The leases that one listing grants, and again revokes. The watch waits meanwhile.
const LEASES_PER_LISTING: usize = 1024;

/// The memory of one session's polls.
#[derive(Debug, Default)]
pub(super) struct Polls {
    listed: Option<Instant>,
    /// The index up to which the listings have missed nothing. Asking for the users adds an entry
    /// to etcd's log, so an idle etcd is not asked.
    settled_index: u64,
    has_other_users: bool,
    lacks_auth: bool,
}

impl Polls {
    /// Whether etcd's users or roles differed at the last listing.
    pub(super) fn has_other_users(&self) -> bool {
        self.has_other_users
    }

    /// Whether only etcd had authentication on at the last listing.
    pub(super) fn lacks_auth(&self) -> bool {
        self.lacks_auth
    }

    /// The commands that bring `reader` closer to a member that has applied `index`. None of them
    /// makes a revision.
    pub(super) async fn changes(
        &mut self,
        member: &Member,
        reader: &Reader,
        index: u64,
    ) -> Result<Vec<Command>> {
        let is_compacted = |revision| is_compacted(member, revision);
        let found = compaction(reader.compact_revision(), reader.revision(), is_compacted).await?;
        let compact =
            |revision| Command::Compaction(pb::CompactionRequest { revision, physical: false });
        let mut commands = Vec::from_iter(found.map(compact));
        if index == self.settled_index
            || self.listed.is_some_and(|it| it.elapsed() < LISTING_INTERVAL)
        {
            return Ok(commands);
        }
        self.listed = Some(Instant::now());
        let auth = member.call(&pb::AuthStatusRequest {}).await?;
        let own = (reader.auth().is_enabled(), reader.auth().revision());
        self.has_other_users = (auth.enabled, auth.auth_revision) != own;
        self.lacks_auth = auth.enabled && !own.0;

        let listed = member.call(&pb::LeaseLeasesRequest {}).await?;
        let theirs: BTreeSet<_> = listed.leases.iter().map(|it| it.id).collect();
        let ours: BTreeSet<_> = reader.leases()?.into_iter().map(|(id, _)| id).collect();
        let new: Vec<_> = theirs.difference(&ours).copied().take(LEASES_PER_LISTING).collect();
        commands.extend(grants(member, &new).await?);
        for &id in ours.difference(&theirs).take(LEASES_PER_LISTING) {
            // Its keys must go by the watch, at etcd's revision.
            if reader.lease_keys(id)?.is_empty() {
                commands.push(Command::LeaseRevoke(pb::LeaseRevokeRequest { id }));
            }
        }
        // If the question's own entry was the only one, the index is now the next.
        let is_alone = member.status().await?.raft_index == index + 1;
        self.settled_index = if is_alone && ours == theirs { index + 1 } else { 0 };
        Ok(commands)
    }
}

fn probe(revision: i64, serializable: bool) -> pb::RangeRequest {
    let key = Bytes::from_static(&[0]);
    pb::RangeRequest { key, revision, serializable, count_only: true, ..<_>::default() }
}

/// The newest revision of the cluster, which the member has applied afterwards.
pub(super) async fn revision(member: &Member) -> Result<i64> {
    let answer = member.call(&probe(0, false)).await?;
    Ok(answer.header.unwrap_or_default().revision)
}

/// The member must have reached `revision`.
async fn is_compacted(member: &Member, revision: i64) -> Result<bool> {
    match member.call(&probe(revision, true)).await {
        Err(error) if code(&error) == Some(Code::OutOfRange) => Ok(true),
        answer => answer.map(|_| false),
    }
}

/// etcd's compacted revision, if it is above `own` and at most `newest`. Only a read that fails
/// shows it.
async fn compaction<F: Future<Output = Result<bool>>>(
    own: i64,
    newest: i64,
    is_compacted: impl Fn(i64) -> F,
) -> Result<Option<i64>> {
    let mut gone = own.max(1);
    let mut kept = newest;
    if !is_compacted(gone).await? || is_compacted(kept).await? {
        return Ok(None);
    }
    while kept - gone > 1 {
        let middle = gone.midpoint(kept);
        if is_compacted(middle).await? {
            gone = middle;
        } else {
            kept = middle;
        }
    }
    Ok(Some(kept))
}

/// Grants these leases with etcd's times to live. One that has ended there gets a second, since
/// its keys need it until the watch deletes them.
pub(super) async fn grants(member: &Member, ids: &[i64]) -> Result<Vec<Command>> {
    let grant = |id| async move {
        let request = pb::LeaseTimeToLiveRequest { id, keys: false };
        let answer = member.call(&request).await?;
        anyhow::Ok(Command::LeaseGrant(pb::LeaseGrantRequest {
            id,
            ttl: answer.granted_ttl.max(1),
        }))
    };
    let mut grants = Vec::new();
    for some in ids.chunks(LEASES_AT_ONCE) {
        let asked: Vec<_> = some.iter().copied().map(grant).collect();
        grants.extend(try_join_all(asked).await?);
    }
    Ok(grants)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn compaction_is_found_once_the_standby_has_reached_it() {
        for own in [-1, 0, 4] {
            for theirs in own..12 {
                let is_compacted = |revision| std::future::ready(Ok(revision < theirs));
                let expected = (theirs > own.max(1) && theirs <= 9).then_some(theirs);
                assert_eq!(compaction(own, 9, is_compacted).await.unwrap(), expected);
            }
        }
    }
}
