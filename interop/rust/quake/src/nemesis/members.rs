//! Members that leave for good, and others that come in their place.

use std::{
    fs,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use etcd_client::{Client, Member};
use tokio::time::{sleep, timeout};

use super::Nemesis;
use crate::{
    disk,
    session::{PATIENCE, connect},
    tls,
};

/// How long it may take until a change of the members is made, and until a new one votes.
const CHANGED_WITHIN: Duration = Duration::from_secs(15);

/// How long a member that was removed may take to end.
const REMOVED_ENDS_WITHIN: Duration = Duration::from_secs(10);

/// What it says then.
const REMOVED: &str = "was removed from its cluster";

/// What is to become of the members.
#[derive(Clone, Copy, Debug)]
enum Change<'a> {
    /// The one with this id is none any more.
    Remove(u64),
    /// The same, and nobody but itself asks for it.
    Replaced(u64),
    /// There is one at this peer URL.
    Add(&'a str),
    /// All have votes, which new ones get by themselves.
    AllVote,
}

impl Nemesis<'_> {
    /// Removes a member, the leader too, which runs or has lost its disk, and adds another one at the same addresses. That it can't be done is
    /// a complaint.
    pub(super) async fn replace(&mut self, leader: usize) -> String {
        self.try_to_replace(leader).await.unwrap_or_else(|error| {
            let what = format!("a member can't be replaced: {error:#}");
            self.tally.complaints.push(what.clone());
            what
        })
    }

    async fn try_to_replace(&mut self, leader: usize) -> Result<String> {
        let members = self.cluster.members.len();
        let may_be_leader = self.cluster.small_disk.is_none() || leader + 1 < members;
        let takes_leader = may_be_leader && self.dice.once_in(2);
        let victim = if takes_leader { leader } else { self.on_the_large_disk(leader) };
        let is_lost = self.dice.once_in(2);
        if is_lost {
            self.cluster.members[victim].kill();
        }
        let other = (victim + 1) % members;
        let mut client = connect(&tls::url(self.cluster.members[other].client)).await?;
        let began = Instant::now();
        if let Some(id) = self.cluster.links.id(victim) {
            Change::Remove(id).make(&mut client).await?;
        }
        if !is_lost {
            self.expect_removed(victim).await;
        }
        let member = &mut self.cluster.members[victim];
        member.kill();
        fs::remove_dir_all(&member.dir)?;
        let url = tls::url(member.advertised);
        let listed = Change::Add(&url).make(&mut client).await?;
        let new = listed.iter().find(|member| member.peer_urls().contains(&url));
        self.cluster.links.rename(victim, new.map_or(0, Member::id));
        self.cluster.restart(victim, &[("ETCD_INITIAL_CLUSTER_STATE", "existing".to_owned())])?;
        if let Err(error) = Change::AllVote.make(&mut client).await {
            let said = self.cluster.members[victim].why_ended();
            self.tally.complaints.push(format!("the new n{victim}: {error:#}: {said}"));
        }
        let role = if takes_leader { "leader" } else { "follower" };
        let how = if is_lost { "lost" } else { "removed" };
        let took = began.elapsed().as_millis();
        Ok(format!("n{victim}, {role}, {how}; another one votes after {took} ms"))
    }

    /// Damages the log of a follower: it has to come back by itself, as another one. That it does not is a complaint.
    pub(super) async fn damage_log(&mut self, leader: usize) -> String {
        self.try_to_damage_log(leader).await.unwrap_or_else(|error| {
            let what = format!("a member with a damaged log does not come back: {error:#}");
            self.tally.complaints.push(what.clone());
            what
        })
    }

    async fn try_to_damage_log(&mut self, leader: usize) -> Result<String> {
        let victim = self.on_the_large_disk(leader);
        let old = self.cluster.links.id(victim).context("it has no id")?;
        let member = &mut self.cluster.members[victim];
        member.kill();
        disk::damage_log(&member.dir)?;
        // It may have been replaced before, and there is only one day.
        let _ = fs::remove_file(member.dir.join("member/quorate/replaced"));
        let url = tls::url(member.advertised);
        let other = (victim + 1) % self.cluster.members.len();
        let mut client = connect(&tls::url(self.cluster.members[other].client)).await?;
        let began = Instant::now();
        self.cluster.restart(victim, &[])?;
        let listed = Change::Replaced(old).make(&mut client).await?;
        let new = listed.iter().find(|member| member.peer_urls().contains(&url));
        self.cluster.links.rename(victim, new.map_or(0, Member::id));
        Change::AllVote.make(&mut client).await?;
        let took = began.elapsed().as_millis();
        Ok(format!("n{victim}, replaced by itself, votes after {took} ms"))
    }

    /// A member that was removed ends by itself, and calls that no failure.
    async fn expect_removed(&mut self, victim: usize) {
        let member = &mut self.cluster.members[victim];
        let status = member.await_end(REMOVED_ENDS_WITHIN).await;
        if !status.is_some_and(|status| status.success()) || !member.said().contains(REMOVED) {
            let what = format!("{} was removed ({status:?}): {}", member.name, member.why_ended());
            self.tally.complaints.push(what);
        }
    }
}

impl Change<'_> {
    /// Asks for it until it is so; the members then.
    async fn make(self, client: &mut Client) -> Result<Vec<Member>> {
        let until = Instant::now() + CHANGED_WITHIN;
        loop {
            let tried = timeout(PATIENCE, self.look_and_ask(client)).await;
            let tried = tried.context("no answer").and_then(|tried| tried);
            if let Ok(Some(members)) = tried {
                return Ok(members);
            }
            ensure!(Instant::now() < until, "{self:?} is not made: {tried:?}");
            sleep(Duration::from_millis(50)).await;
        }
    }

    /// An answer may be lost, so the members tell whether it was made.
    async fn look_and_ask(self, client: &mut Client) -> Result<Option<Vec<Member>>> {
        let listed = client.member_list().await?;
        let members = listed.members();
        let is_made = match self {
            Self::Remove(id) | Self::Replaced(id) => members.iter().all(|member| member.id() != id),
            Self::Add(url) => {
                members.iter().any(|member| member.peer_urls().iter().any(|at| at == url))
            }
            Self::AllVote => members.iter().all(|member| !member.is_learner()),
        };
        if is_made {
            return Ok(Some(members.to_vec()));
        }
        match self {
            Self::Remove(id) => drop(client.member_remove(id).await?),
            Self::Add(url) => drop(client.member_add([url], None).await?),
            Self::AllVote | Self::Replaced(_) => {}
        }
        Ok(None)
    }
}
