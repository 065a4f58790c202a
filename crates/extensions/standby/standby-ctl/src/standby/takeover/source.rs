//! A take-over's calls to the source, and its probes of the source's addresses.

use std::{collections::BTreeSet, io::ErrorKind, time::Duration};

use anyhow::{Context, anyhow, bail, ensure};
use quorate_ctl::client::{
    channel::Channel,
    session::{CallError, Session},
};
use quorate_etcd_client::Cause;
use quorate_etcd_common::errors::EtcdError;
use quorate_etcd_kv::standby::{SourceMember, Takeover};
use quorate_etcd_proto::etcdserverpb::{self as pb, AlarmType, alarm_request::AlarmAction};
use tokio::net::TcpStream;
use tonic::codegen::http::Uri;

/// The longest wait for the alarms of a source that may have no quorum.
const ALARMS_WAIT: Duration = Duration::from_secs(1);

/// The result of connecting to an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Probe {
    Accepts,
    /// The only proof that no process listens.
    Refuses,
    Silent,
}

/// The cluster that the standby follows.
#[derive(Debug)]
pub(super) struct Source {
    /// It has tokens of its own, since the standby's do not count there.
    pub(super) session: Session,
    cluster_id: u64,
}

pub(super) fn failed(error: CallError) -> anyhow::Error {
    use EtcdError::{PermissionDenied, UserEmpty, UserNotFound};
    if matches!(error.cause, Cause::Etcd(UserNotFound | UserEmpty | PermissionDenied)) {
        return anyhow!(
            "{}; give a user that has the role root on both sides, with --user or ETCDCTL_USER",
            error.text
        );
    }
    anyhow!(error.text)
}

pub(super) fn address(url: &str) -> Option<(String, u16)> {
    let uri: Uri = url.parse().ok()?;
    let is_tcp = matches!(uri.scheme_str(), Some("http" | "https"));
    Some((uri.host().filter(|_| is_tcp)?.trim_matches(['[', ']']).to_owned(), uri.port_u16()?))
}

/// The host of a member's first client URL; of a witness, that of its peer URL.
pub(super) fn host(member: &SourceMember) -> String {
    let mut urls = member.client_urls.iter().chain(&member.peer_urls);
    urls.find_map(|url| address(url)).unwrap_or_default().0
}

/// Removes and returns the client URLs that several members advertise, such as a balancer's. Any
/// member may answer there, and a connection shows nothing about one. A member without a URL of
/// its own keeps them, and fails its check.
pub(super) fn drop_shared_urls(members: &mut [SourceMember]) -> BTreeSet<String> {
    let urls = members.iter().flat_map(|member| &member.client_urls);
    let is_shared =
        |url: &&String| members.iter().filter(|it| it.client_urls.contains(url)).count() > 1;
    let shared: BTreeSet<_> = urls.filter(is_shared).cloned().collect();
    for member in members {
        if member.client_urls.iter().any(|url| !shared.contains(url)) {
            member.client_urls.retain(|url| !shared.contains(url));
        }
    }
    shared
}

impl Source {
    pub(super) fn new(standby: &Session, cluster_id: u64) -> Self {
        Self { session: standby.for_other_cluster(), cluster_id }
    }

    /// The status of the server at `url`, and whether it belongs to the source. It may be the
    /// standby, whose token must not be kept: etcd waits for the index in a token.
    pub(super) async fn status(&self, url: &str) -> anyhow::Result<(pb::StatusResponse, bool)> {
        let channel = self.session.for_other_cluster().connect_to(url).await.map_err(failed)?;
        self.status_on(&channel).await.with_context(|| url.to_owned())
    }

    async fn status_on(&self, channel: &Channel) -> anyhow::Result<(pb::StatusResponse, bool)> {
        let status = channel.unary(&pb::StatusRequest {}).await.map_err(failed)?;
        let is_source = status.header.as_ref().is_some_and(|it| it.cluster_id == self.cluster_id);
        Ok((status, is_source))
    }

    /// Connects to `member`, and returns its status.
    pub(super) async fn reach(
        &self,
        member: &SourceMember,
    ) -> anyhow::Result<(Channel, pb::StatusResponse)> {
        self.reach_at(member, member.client_urls.first().context("it has no client URL")?).await
    }

    async fn reach_at(
        &self,
        member: &SourceMember,
        url: &str,
    ) -> anyhow::Result<(Channel, pb::StatusResponse)> {
        let channel = self.session.connect_to(url).await.map_err(failed)?;
        let (status, is_source) = self.status_on(&channel).await.with_context(|| url.to_owned())?;
        let is_member = status.header.as_ref().is_some_and(|it| it.member_id == member.id);
        if !is_source {
            self.session.credentials.forget_token();
        }
        ensure!(is_source && is_member, "another server answers at {url}");
        Ok((channel, status))
    }

    /// Connects to a voter that has a leader, and returns its status.
    pub(super) async fn connect(
        &self,
        members: &[SourceMember],
    ) -> anyhow::Result<(Channel, pb::StatusResponse)> {
        let mut problems = Vec::new();
        for member in members {
            match self.reach(member).await {
                Ok(found) if found.1.leader != 0 && !found.1.is_learner => return Ok(found),
                Ok(_) => problems.push(format!("{:?} has no leader or no vote", member.name)),
                Err(error) => problems.push(format!("{error:#}")),
            }
        }
        bail!("no member of the source serves: {}", problems.join("; "))
    }

    /// Lists the members, asking one of `known`. Refuses any alarm.
    pub(super) async fn members(
        &self,
        known: &[SourceMember],
    ) -> anyhow::Result<Vec<SourceMember>> {
        let (channel, _) = self.connect(known).await?;
        let alarms = channel.unary(&pb::AlarmRequest::default()).await.map_err(failed)?.alarms;
        ensure!(alarms.is_empty(), "the source has an alarm: see `alarm list` there, and clear it");
        Self::list(&channel, true).await
    }

    /// Lists the members with their own URLs, without learners that serve no client, such as a
    /// standby.
    pub(super) async fn list(
        channel: &Channel,
        linearizable: bool,
    ) -> anyhow::Result<Vec<SourceMember>> {
        let request = pb::MemberListRequest { linearizable };
        let listed = channel.unary(&request).await.map_err(failed)?.members.into_iter();
        let members = listed.filter(|it| !(it.is_learner && it.client_ur_ls.is_empty()));
        let member = |pb::Member { id, name, client_ur_ls, peer_ur_ls, .. }| SourceMember {
            id,
            name,
            client_urls: client_ur_ls,
            peer_urls: peer_ur_ls,
        };
        let mut members: Vec<_> = members.map(member).collect();
        drop_shared_urls(&mut members);
        Ok(members)
    }

    /// Checks that `member` is at each of its URLs, so that a later refusal there proves its end.
    /// Returns its status, which is empty for a witness.
    pub(super) async fn identify(
        &self,
        member: &SourceMember,
    ) -> anyhow::Result<pb::StatusResponse> {
        for (url, probe) in self.probe(member).await {
            ensure!(probe == Probe::Accepts, "{url} accepts no TCP connection from this host");
        }
        let mut status = pb::StatusResponse::default();
        for url in &member.client_urls {
            status = self.reach_at(member, url).await?.1;
        }
        Ok(status)
    }

    /// Connects to each URL of `member`. A stopping etcd closes its client port first, and serves
    /// open streams until it closes its peer port.
    pub(super) async fn probe<'a>(&self, member: &'a SourceMember) -> Vec<(&'a str, Probe)> {
        let mut probes = Vec::new();
        for url in member.client_urls.iter().chain(&member.peer_urls) {
            let connect = async { Some(TcpStream::connect(address(url)?).await) };
            let probe = match tokio::time::timeout(self.session.global.dial_timeout, connect).await
            {
                Ok(Some(Ok(_))) => Probe::Accepts,
                Ok(Some(Err(error))) if error.kind() == ErrorKind::ConnectionRefused => {
                    Probe::Refuses
                }
                Ok(_) | Err(_) => Probe::Silent,
            };
            probes.push((url.as_str(), probe));
        }
        probes
    }

    /// Whether a member that runs has a revision beyond the standby's, or lacks the fence.
    pub(super) async fn has_left_fence(&self, takeover: &Takeover, revision: i64) -> bool {
        for member in &takeover.members {
            if self.probe(member).await.iter().all(|(_, probe)| *probe != Probe::Accepts) {
                continue;
            }
            let Ok((channel, status)) = self.reach(member).await else { continue };
            if status.header.is_some_and(|header| header.revision > revision) {
                return true;
            }
            if status.leader != 0 {
                let listed = channel.unary_within(ALARMS_WAIT, &pb::AlarmRequest::default()).await;
                if let Ok(pb::AlarmResponse { alarms, .. }) = listed {
                    return alarms.iter().all(|alarm| alarm.member_id != takeover.fence);
                }
            }
        }
        false
    }

    /// Raises or clears the alarm `fence`.
    pub(super) async fn alarm(
        &self,
        members: &[SourceMember],
        action: AlarmAction,
        fence: u64,
    ) -> anyhow::Result<()> {
        let action = action.into();
        let alarm = AlarmType::Corrupt.into();
        let request = pb::AlarmRequest { action, member_id: fence, alarm };
        let call = async { self.connect(members).await?.0.unary(&request).await.map_err(failed) };
        // The token may be from before a restart of the source.
        call.await.map(drop).inspect_err(|_| _ = self.session.credentials.forget_token())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_keep_only_their_own_urls() {
        let mut members = ["lb a", "b lb", "lb"].map(|urls| SourceMember {
            client_urls: urls.split(' ').map(str::to_owned).collect(),
            ..SourceMember::default()
        });
        assert_eq!(Vec::from_iter(drop_shared_urls(&mut members)), ["lb"]);
        assert_eq!(members.map(|member| member.client_urls), [["a"], ["b"], ["lb"]]);
    }
}
