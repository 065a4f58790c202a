//! Adds a standby that follows etcd as a client to etcd's members, and removes it again.
//!
//! The standby follows as a learner whenever etcd lists it, so etcd's list is the only state.

use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use quorate_ctl::client::channel::Channel;
use quorate_etcd_kv::standby::{
    ProbeCall, SourceMember, StandbyCall, StandbyRecord, StandbyRequest, TakeoverStage,
};
use quorate_etcd_proto::etcdserverpb as pb;

use super::{Command, checks::check_link, rehearsal::StandbyMember, say, source::failed, until};

/// etcd adds no member until all others have been connected for 5 s.
const CHANGE_WAIT: Duration = Duration::from_secs(10);
/// The pause between two attempts, each of which may add an entry to etcd's log.
const CHANGE_PAUSE: Duration = Duration::from_millis(500);

impl Command<'_> {
    /// Checks what can be known of the learner without adding it. Returns its peer URLs, which are
    /// none unless the standby follows as a client.
    pub(super) async fn rehearse_learner(
        &self,
        standby: &[StandbyMember],
        source: &[SourceMember],
    ) -> anyhow::Result<Vec<String>> {
        let urls: Vec<_> = standby.iter().map(|it| it.status.learner_url.clone()).collect();
        if urls.iter().all(String::is_empty) {
            return Ok(Vec::new());
        }
        if let Some(StandbyMember { name, .. }) =
            standby.iter().find(|it| it.status.learner_url.is_empty())
        {
            bail!("the standby's member {name:?} lacks --standby-etcd-client-urls: give it to all");
        }
        check_place(&self.list(source).await?.1, &urls)?;
        for StandbyMember { name, channel, .. } in standby {
            let call = Some(StandbyCall::Probe(ProbeCall { learner_urls: urls.clone() }));
            let probed = channel.unary_within(self.args.timeout, &StandbyRequest { call }).await;
            if let Some(obstacle) = probed.map_err(failed)?.obstacles.first() {
                bail!(
                    "the standby's member {name:?} could not be etcd's learner: {obstacle}; check its \
                     --standby-of-etcd, its peer URL and its --standby-cert-file"
                );
            }
        }
        say("etcd has room for the learner, and accepts the standby as a peer");
        Ok(urls)
    }

    /// Adds the learner unless etcd has it, and waits until it is within `--max-lag`.
    pub(super) async fn join(&self, urls: &[String]) -> anyhow::Result<()> {
        let members = &self.takeover.members;
        let add = async || {
            let (channel, listed) = self.list(members).await?;
            if let Some(own) = own(&listed, urls) {
                return Ok(own.id);
            }
            let peer_ur_ls = urls.to_vec();
            let request = pb::MemberAddRequest { peer_ur_ls, is_learner: true, ..<_>::default() };
            let added = channel.unary(&request).await.map_err(failed)?.member;
            Ok(added.context("etcd names no member")?.id)
        };
        let id = self.change(add).await.context("add the standby to etcd as a learner")?;
        say(&format!("joined etcd as the learner {id:x}; waiting for a snapshot and the log"));
        let (_, index) = self.identify_all(members).await?;
        let has_caught_up = async || {
            check_joined(&self.look().await?.0, id, index)?;
            // The entries that etcd has committed during the snapshot are still to come.
            self.check_lag(true).await
        };
        until(self.args.timeout, has_caught_up).await
    }

    /// Removes the learner, if the take-over adds one and no other command has gone on with it.
    pub(super) async fn leave(&self) -> anyhow::Result<()> {
        let is_needed = |record: StandbyRecord| record.stage() != TakeoverStage::Following;
        if self.learner_url.is_empty() || self.look().await.is_ok_and(|it| is_needed(it.0)) {
            return Ok(());
        }
        let members = [&self.takeover.members[..], &self.compared].concat();
        let remove = async || {
            let (channel, listed) = self.list(&members).await?;
            let Some(&pb::Member { id, .. }) =
                own(&listed, std::slice::from_ref(&self.learner_url))
            else {
                return Ok(());
            };
            channel.unary(&pb::MemberRemoveRequest { id }).await.map_err(failed)?;
            say(&format!("removed the learner {id:x}; the standby follows as a client again"));
            Ok(())
        };
        let way_out = "etcd may still list the standby as a learner: run `standby go-back`";
        self.change(remove).await.context(way_out)
    }

    /// All members of the source, with the connection that listed them.
    async fn list(&self, known: &[SourceMember]) -> anyhow::Result<(Channel, Vec<pb::Member>)> {
        let (channel, _) = self.source.connect(known).await?;
        let listed = channel.unary(&pb::MemberListRequest { linearizable: true }).await;
        Ok((channel, listed.map_err(failed)?.members))
    }

    /// Repeats a change of etcd's members, which must look first whether it was made.
    async fn change<T>(&self, attempt: impl AsyncFn() -> anyhow::Result<T>) -> anyhow::Result<T> {
        let began = Instant::now();
        loop {
            match attempt().await {
                Err(_) if began.elapsed() < CHANGE_WAIT => {
                    // The token may be from before a restart of the source.
                    self.source.session.credentials.forget_token();
                    tokio::time::sleep(CHANGE_PAUSE).await;
                }
                outcome => return outcome,
            }
        }
    }
}

/// The standby among etcd's members. It never starts in etcd's eyes, and so has no name.
fn own<'a>(listed: &'a [pb::Member], urls: &[String]) -> Option<&'a pb::Member> {
    listed
        .iter()
        .find(|it| it.name.is_empty() && it.peer_ur_ls.iter().any(|url| urls.contains(url)))
}

/// No client can ask etcd for its `--max-learners`, which is 1 by default.
fn check_place(listed: &[pb::Member], urls: &[String]) -> anyhow::Result<()> {
    if own(listed, urls).is_some() {
        return Ok(());
    }
    for pb::Member { id, is_learner, peer_ur_ls, .. } in listed {
        if let Some(url) = peer_ur_ls.iter().find(|url| urls.contains(url)) {
            bail!("{url} belongs to etcd's member {id:x}: give the standby a peer URL of its own");
        }
        ensure!(
            !is_learner,
            "etcd's learner {id:x} has the place that the take-over needs: promote or remove it. If \
             etcd allows more, run `etcdctl member add quorate --learner --peer-urls {}`",
            urls.join(",")
        );
    }
    Ok(())
}

fn check_joined(record: &StandbyRecord, id: u64, index: u64) -> anyhow::Result<()> {
    check_link(record)?;
    let is_learner = record.observation.as_ref().is_some_and(|it| it.learner_id == id);
    ensure!(
        is_learner && record.is_loaded() && !record.is_watched() && record.position >= index,
        "the learner has not caught up within --timeout: raise it, and see that etcd reaches the \
         standby's peer URLs"
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn learner_needs_a_free_place_and_urls_of_its_own() {
        let check = |name: &str, url: &str, is_learner| {
            let name = name.to_owned();
            let peer_ur_ls = vec![url.to_owned()];
            let member = pb::Member { name, peer_ur_ls, is_learner, ..<_>::default() };
            check_place(&[member], &["ours".to_owned()]).map_err(|error| error.to_string())
        };
        assert_eq!([check("a", "theirs", false), check("", "ours", true)], [Ok(()), Ok(())]);
        assert!(check("", "theirs", true).unwrap_err().contains("has the place"));
        assert!(check("a", "ours", false).unwrap_err().contains("belongs to"));
    }
}
