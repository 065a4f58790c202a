//! Asks the hosts, as root, what cluster they are. It changes nothing.

use std::{io, path::Path, sync::Arc, time::Duration};

use anyhow::{Context, Result, anyhow};
use futures_util::future::join_all;
use quorate_description::{Access, Limits};
use quorate_dial::{
    Target,
    grpc::{CallError, Channel, Code},
};
use quorate_etcd_client::{Unary, cause};
use quorate_etcd_proto::etcdserverpb::{
    AuthRoleGetRequest, AuthRoleListRequest, AuthStatusRequest, AuthUserGetRequest,
    AuthUserListRequest, Member, MemberListRequest, StatusRequest,
};
use quorate_etcd_proto::inspect::TenantsRequest;
use quorate_keys::pki::last_certificate;
use quorate_tls::{CertificateFiles, Tls, TlsConfig};
use rustls::CertificateError;

use super::{Mode, description::Written, keys::ca_path};
use crate::init::hosts::Host;

/// The time for a connection, and for each call. It covers an election.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(5);
const RESPONSE_BYTES_MAX: usize = 16 << 20;

/// What a host's client port does.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Answer {
    /// Nothing serves there, for this reason.
    Silent(String),
    /// It shows a certificate of a CA that the directory lacks.
    Stranger,
    Member {
        cluster_id: u64,
        /// The CA of its certificate.
        shows: u64,
        /// The newest CA whose users it lets in.
        accepts: u64,
    },
}

/// The cluster, as a majority confirms it.
#[derive(Debug, Default)]
pub(super) struct Cluster {
    pub(super) id: u64,
    pub(super) members: Vec<Member>,
    pub(super) access: Access,
    /// Its quota, which a setting may have changed; `None` if the member does not tell.
    pub(super) quota_bytes: Option<u64>,
}

#[derive(Debug, Default)]
pub(super) struct Observation {
    /// For the described hosts, and then the retired ones.
    pub(super) answers: Vec<(Host, Answer)>,
    pub(super) cluster: Option<Cluster>,
}

impl Observation {
    pub(super) fn has_answer(&self) -> bool {
        self.answers.iter().any(|(_, answer)| matches!(answer, Answer::Member { .. }))
    }

    pub(super) fn answer(&self, host: &Host) -> Option<&Answer> {
        self.answers.iter().find(|(own, _)| own == host).map(|(_, answer)| answer)
    }

    pub(super) fn serves(&self, host: &Host) -> bool {
        matches!(self.answer(host), Some(Answer::Member { .. }))
    }
}

/// One way to connect: with the trust in one CA, and root's certificate of one.
struct Way {
    shows: u64,
    accepts: u64,
    tls: Arc<Tls>,
}

pub(super) fn observe(directory: &Path, before: &Written, next: &Written) -> Result<Observation> {
    let ways = ways(directory, *before.wanted.authorities.end())?;
    let hosts: Vec<_> = next.wanted.hosts.iter().chain(&next.retired_hosts).collect();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let observation = runtime.block_on(Box::pin(async {
        let (answers, channels): (Vec<_>, Vec<_>) =
            join_all(hosts.iter().map(|it| ask(it, &ways))).await.into_iter().unzip();
        let mut cluster = None;
        // A new host may be a member of another cluster, so the known ones are asked first.
        let (known, new): (Vec<_>, Vec<_>) =
            hosts.iter().zip(channels).partition(|(it, _)| before.wanted.hosts.contains(it));
        for channel in known.into_iter().chain(new).filter_map(|(_, channel)| channel) {
            if let Ok(listed) = call(&channel, MemberListRequest { linearizable: true }).await {
                let access = access(&channel, next)
                    .await
                    .context("read the cluster's users as root; try again")?;
                let id = listed.header.map_or(0, |it| it.cluster_id);
                let status = call(&channel, StatusRequest {}).await.ok();
                let quota_bytes = status.and_then(|it| it.db_size_quota.try_into().ok());
                cluster = Some(Cluster { id, members: listed.members, access, quota_bytes });
                break;
            }
        }
        Ok(Observation {
            answers: hosts.iter().map(|&it| it.clone()).zip(answers).collect(),
            cluster,
        })
    }));
    // A name may still be being looked up.
    runtime.shutdown_background();
    observation
}

/// Hosts may be one CA behind the directory.
fn ways(directory: &Path, newest: u64) -> Result<Vec<Way>> {
    let former = (newest > 1)
        .then(|| newest - 1)
        .filter(|it| ca_path(directory, *it).join("clients/root").exists());
    let serials = [newest].into_iter().chain(former);
    let mut ways = Vec::new();
    for accepts in serials.clone() {
        let cert_file = last_certificate(&ca_path(directory, accepts).join("clients/root"), "tls")?;
        let identity = CertificateFiles { key_file: cert_file.with_extension("key"), cert_file };
        for shows in serials.clone() {
            let trusted_ca_file = Some(last_certificate(&ca_path(directory, shows), "ca")?);
            let config = TlsConfig {
                identity: Some(identity.clone()),
                trusted_ca_file,
                ..TlsConfig::default()
            };
            ways.push(Way { shows, accepts, tls: Arc::new(Tls::open(config)?) });
        }
    }
    Ok(ways)
}

async fn ask(host: &Host, ways: &[Way]) -> (Answer, Option<Channel>) {
    let mut failure = Answer::Stranger;
    for Way { shows, accepts, tls } in ways {
        let connect = async {
            Channel::connect(
                &Target::parse(&host.client_url(), Some(tls)).map_err(io::Error::other)?,
            )
            .await
        };
        let channel = match tokio::time::timeout(ANSWER_TIME_MAX, connect).await {
            Err(_) => return (Answer::Silent("no answer".to_owned()), None),
            Ok(Err(error)) if is_of_other_ca(&error) => continue,
            Ok(connected) => connected.map(|it| it.with_response_bytes_max(RESPONSE_BYTES_MAX)),
        };
        let listed = match &channel {
            Ok(channel) => call(channel, MemberListRequest { linearizable: false }).await,
            Err(error) => Err(anyhow!("{error}")),
        };
        match listed {
            Ok(listed) => {
                let cluster_id = listed.header.map_or(0, |it| it.cluster_id);
                return (
                    Answer::Member { cluster_id, shows: *shows, accepts: *accepts },
                    channel.ok(),
                );
            }
            // A host's refusal of the other CA's certificate says nothing about its state.
            Err(_) if matches!(&failure, Answer::Silent(why) if !cause::is_tls_alert(why)) => {}
            Err(error) => failure = Answer::Silent(format!("{error:#}")),
        }
    }
    (failure, None)
}

fn is_of_other_ca(error: &io::Error) -> bool {
    matches!(
        error.get_ref().and_then(|it| it.downcast_ref()),
        Some(rustls::Error::InvalidCertificate(
            CertificateError::UnknownIssuer | CertificateError::BadSignature
        ))
    )
}

async fn access(channel: &Channel, next: &Written) -> Result<Access> {
    let is_enabled = call(channel, AuthStatusRequest {}).await?.enabled;
    let is_described = |name: &str| next.wanted.user_names().any(|it| it == name);
    let mut access = Access { is_enabled, ..Access::default() };
    for name in call(channel, AuthUserListRequest {}).await?.users {
        let request = AuthUserGetRequest { name: name.clone() };
        let roles =
            if is_described(&name) { call(channel, request).await?.roles } else { Vec::new() };
        access.users.insert(name, roles);
    }
    let roles = call(channel, AuthRoleListRequest {}).await?.roles;
    for role in roles.into_iter().filter(|it| Access::needs_role(it) || is_described(it)) {
        let permissions = call(channel, AuthRoleGetRequest { role: role.clone() }).await?.perm;
        access.roles.insert(role, permissions);
    }
    let wanted = &next.wanted;
    if wanted.mode == Mode::Tikv
        || !wanted.tenants.is_empty()
        || access.records_tenants(&next.token)
    {
        access.limits = limits(channel, &access).await?;
    }
    Ok(access)
}

async fn limits(channel: &Channel, access: &Access) -> Result<Option<Limits>> {
    let Some(role) = access.role_of_tenants_level() else { return Ok(None) };
    let is_unknown = |error: &anyhow::Error| {
        matches!(
            error.downcast_ref(),
            Some(CallError::Status { code: Code::FailedPrecondition, .. })
        )
    };
    match call(channel, AuthRoleGetRequest { role: role.to_owned() }).await {
        Ok(_) => Ok(Some(call(channel, TenantsRequest::default()).await?.into())),
        Err(error) if is_unknown(&error) => Ok(None),
        Err(error) => Err(error),
    }
}

async fn call<R: Unary>(channel: &Channel, request: R) -> Result<R::Response> {
    let answer = tokio::time::timeout(ANSWER_TIME_MAX, channel.unary(R::PATH, &request)).await;
    Ok(answer.context("no answer")??)
}
