//! A take-over's calls to the source, and its probes of the source's addresses.

use std::{
    io::ErrorKind,
    time::{Duration, Instant},
};

use anyhow::{Context, anyhow, bail, ensure};
use quorate_etcd_kv::standby::SourceMember;
use quorate_etcd_proto::etcdserverpb::{
    self as pb, AlarmType, LeaseCheckpoint, alarm_request::AlarmAction,
};
use tokio::{net::TcpStream, task::JoinSet};
use tonic::codegen::http::Uri;

use crate::client::{
    channel::Channel,
    session::{CallError, Session},
};

/// The time spent on reading leases while writes are fenced. The others restart their TTL.
const LEASE_READING: Duration = Duration::from_millis(500);

/// The leases that are read side by side.
const LEASES_AT_ONCE: usize = 64;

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
    session: Session,
    cluster_id: u64,
}

pub(super) fn failed(error: CallError) -> anyhow::Error {
    anyhow!(error.text)
}

fn address(url: &str) -> Option<(String, u16)> {
    let uri: Uri = url.parse().ok()?;
    let is_tcp = matches!(uri.scheme_str(), Some("http" | "https"));
    Some((uri.host().filter(|_| is_tcp)?.trim_matches(['[', ']']).to_owned(), uri.port_u16()?))
}

/// The host of a member's first client URL.
pub(super) fn host(member: &SourceMember) -> String {
    member.client_urls.iter().find_map(|url| address(url)).unwrap_or_default().0
}

impl Source {
    pub(super) fn new(standby: &Session, cluster_id: u64) -> Self {
        Self { session: standby.for_other_cluster(), cluster_id }
    }

    /// The status of the server at `url`, and whether it belongs to the source.
    pub(super) async fn status(&self, url: &str) -> anyhow::Result<(pb::StatusResponse, bool)> {
        let channel = self.session.connect_to(url).await.map_err(failed)?;
        self.status_on(&channel).await.with_context(|| url.to_owned())
    }

    async fn status_on(&self, channel: &Channel) -> anyhow::Result<(pb::StatusResponse, bool)> {
        let status = channel.unary(&pb::StatusRequest {}).await.map_err(failed)?;
        let is_source = status.header.as_ref().is_some_and(|it| it.cluster_id == self.cluster_id);
        Ok((status, is_source))
    }

    /// Connects to a member that has a leader, and is the source's.
    async fn connect(&self, members: &[SourceMember]) -> anyhow::Result<Channel> {
        let mut problems = Vec::new();
        for url in members.iter().flat_map(|member| &member.client_urls) {
            let attempt = async {
                let channel = self.session.connect_to(url).await.map_err(failed)?;
                let (status, is_source) = self.status_on(&channel).await?;
                ensure!(is_source, "{url} belongs to another cluster");
                ensure!(status.leader != 0 && !status.is_learner, "{url} has no leader or no vote");
                Ok(channel)
            };
            match attempt.await {
                Ok(channel) => return Ok(channel),
                Err(error) => problems.push(format!("{error:#}")),
            }
        }
        bail!("no member of the source serves: {}", problems.join("; "))
    }

    /// Lists the members that clients can reach, asking one of `known`. Refuses any alarm.
    pub(super) async fn members(
        &self,
        known: &[SourceMember],
    ) -> anyhow::Result<Vec<SourceMember>> {
        let channel = self.connect(known).await?;
        let alarms = channel.unary(&pb::AlarmRequest::default()).await.map_err(failed)?.alarms;
        ensure!(alarms.is_empty(), "the source has an alarm: see `alarm list` there, and clear it");
        let request = pb::MemberListRequest { linearizable: true };
        let listed = channel.unary(&request).await.map_err(failed)?.members.into_iter();
        let members = listed.filter(|it| !(it.is_learner && it.client_ur_ls.is_empty()));
        let member = |pb::Member { id, name, client_ur_ls, peer_ur_ls, .. }| SourceMember {
            id,
            name,
            client_urls: client_ur_ls,
            peer_urls: peer_ur_ls,
        };
        Ok(members.map(member).collect())
    }

    /// Checks that `member` is at each of its URLs, so that a later refusal there proves its end.
    /// Returns its revision.
    pub(super) async fn identify(&self, member: &SourceMember) -> anyhow::Result<i64> {
        for (url, probe) in self.probe(member).await {
            ensure!(probe == Probe::Accepts, "{url} accepts no TCP connection from this host");
        }
        let mut revision = None;
        for url in &member.client_urls {
            let (status, is_source) = self.status(url).await?;
            let header = status.header.unwrap_or_default();
            ensure!(is_source && header.member_id == member.id, "another server answers at {url}");
            revision = Some(header.revision);
        }
        revision.context("it has no client URL")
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

    /// Raises or clears the alarm `fence`.
    pub(super) async fn alarm(
        &self,
        members: &[SourceMember],
        action: AlarmAction,
        fence: u64,
    ) -> anyhow::Result<()> {
        let (action, alarm) = (action.into(), AlarmType::Corrupt.into());
        let request = pb::AlarmRequest { action, member_id: fence, alarm };
        self.connect(members).await?.unary(&request).await.map(drop).map_err(failed)
    }

    /// Reads the leases' remaining times. Also returns the number of leases.
    pub(super) async fn leases(
        &self,
        members: &[SourceMember],
        time_min: Duration,
    ) -> anyhow::Result<(Vec<LeaseCheckpoint>, usize)> {
        let (began, channel) = (Instant::now(), self.connect(members).await?);
        let all = channel.unary(&pb::LeaseLeasesRequest {}).await.map_err(failed)?.leases;
        let mut checkpoints = Vec::new();
        for some in all.chunks(LEASES_AT_ONCE).take_while(|_| began.elapsed() < LEASE_READING) {
            let ask = |lease: &pb::LeaseStatus| {
                let request = pb::LeaseTimeToLiveRequest { id: lease.id, keys: false };
                channel.unary_within(LEASE_READING, &request)
            };
            // A lease that cannot be read restarts its TTL, which ends none early.
            let read = some.iter().map(ask).collect::<JoinSet<_>>().join_all().await;
            checkpoints.extend(read.into_iter().flatten().map(|lease| LeaseCheckpoint {
                id: lease.id,
                remaining_ttl: carried_seconds(lease.ttl, lease.granted_ttl, time_min),
            }));
        }
        Ok((checkpoints, all.len()))
    }
}

/// A lease's checkpoint; 0 means its whole TTL. The source rounds `remaining` down, and can still
/// acknowledge a renewal after it was read, which `time_min` covers.
fn carried_seconds(remaining: i64, granted: i64, time_min: Duration) -> i64 {
    let least = i64::try_from(time_min.as_secs()).unwrap_or(i64::MAX).max(1);
    Some(remaining.saturating_add(1).max(least)).filter(|it| *it < granted).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leases_keep_their_time_and_short_ones_restart() {
        for (remaining, granted, carried) in
            [(900, 3600, 901), (5, 3600, 60), (-1, 3600, 60), (3599, 3600, 0), (5, 60, 0)]
        {
            assert_eq!(carried_seconds(remaining, granted, Duration::from_mins(1)), carried);
        }
    }
}
