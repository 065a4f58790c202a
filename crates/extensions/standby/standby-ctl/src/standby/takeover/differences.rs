//! Compares the clients and requests that the source admits with those that the standby admits.
//!
//! etcd reports almost none of its settings, so each member is probed, with reads alone.

use std::{io::ErrorKind, time::Duration};

use anyhow::{Context, bail};
use bytes::Bytes;
use clap::ValueEnum;
use hyper::{Request, StatusCode, client::conn::http1, header::HOST};
use hyper_util::rt::TokioIo;
use prost::Message;
use quorate_ctl::client::{metrics::Metrics, session::Session};
use quorate_dial::Target;
use quorate_etcd_client::Cause;
use quorate_etcd_common::{MESSAGE_OVERHEAD_BYTES, errors::EtcdError};
use quorate_etcd_kv::standby::{ClientTerms, SourceMember};
use quorate_etcd_proto::etcdserverpb::{self as pb, compare, request_op};
use quorate_sorted::SharedSort;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tonic::body::Body;

use super::{Command, rehearsal::StandbyMember, say, source::failed};

/// The size of the largest probe. A standby that admits more is not compared.
const LARGEST_PROBE_BYTES: usize = 64 << 20;
/// An operation of a probe takes less memory than this.
const OPERATION_BYTES: usize = 256;
/// The key that probes read.
const KEY: Bytes = Bytes::from_static(&[0]);
/// HTTP/2's preface and an empty `SETTINGS` frame (RFC 9113, section 3.4).
const GREETING: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";

/// A way in which the standby may treat clients otherwise than its source.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub(super) enum Difference {
    /// Only one side requires client certificates
    ClientCertificates,
    /// Only one side takes a certificate's name as a user
    CertificateUsers,
    /// The source serves etcd's v2 API
    V2Store,
    /// The source has a larger quota
    Quota,
    /// The source admits larger requests
    RequestSize,
    /// The source admits more operations in a transaction
    TxnOps,
}

/// Differences, each with its description and remedy.
pub(super) type Found = Vec<(Difference, String)>;

/// Refuses the differences that are not `accepted`, all in one error.
pub(super) fn judge(mut found: Found, accepted: &[Difference]) -> anyhow::Result<()> {
    found.shared_sort_by_key(|(kind, _)| *kind);
    found.dedup_by_key(|(kind, _)| *kind);
    let mut names = Vec::new();
    let mut texts = Vec::new();
    for (kind, text) in found {
        if accepted.contains(&kind) {
            say(&format!("accepted: {text}"));
        } else {
            names.extend(kind.to_possible_value().map(|it| it.get_name().to_owned()));
            texts.push(text);
        }
    }
    if !texts.is_empty() {
        bail!("{}. If that is intended, add --accept {}", texts.join("; "), names.join(","));
    }
    Ok(())
}

impl Command<'_> {
    /// Compares every member of the source with every member of the standby.
    pub(super) async fn differences(
        &self,
        standby: &[StandbyMember],
        source: &[SourceMember],
    ) -> anyhow::Result<Found> {
        let mut terms = Vec::new();
        for StandbyMember { name, urls, status, .. } in standby {
            let Some(mut own) = status.terms else {
                say(&format!("the standby's member {name:?} is too old to report its settings"));
                continue;
            };
            // Clients will use these URLs, and one without TLS asks for no certificate.
            if self.args.own_addresses && urls.iter().any(|url| url.starts_with("http:")) {
                own.requires_certificate = false;
            }
            terms.push((name.as_str(), own));
        }
        let auth = self.session.unary(&pb::AuthStatusRequest {}).await.map_err(failed)?;
        let probes = Probes { source: &self.source.session, terms, has_users: auth.enabled };
        let mut found = Found::new();
        for url in source.iter().flat_map(|member| &member.client_urls) {
            let compared = async {
                probes.certificates(url, self.args.own_addresses, &mut found).await?;
                probes.limits(url, &mut found).await
            };
            compared.await.with_context(|| format!("compare the standby's settings with {url}"))?;
        }
        let was_compacted = standby.iter().any(|member| member.status.compact_revision > 0);
        if was_compacted && !probes.terms.iter().any(|(_, own)| own.compacts) {
            say("if the source compacts by itself, give the standby --auto-compaction-retention");
        }
        Ok(found)
    }
}

struct Probes<'a> {
    source: &'a Session,
    /// Each member of the standby, by name.
    terms: Vec<(&'a str, ClientTerms)>,
    has_users: bool,
}

impl Probes<'_> {
    fn member_that(&self, differs: impl Fn(&ClientTerms) -> bool) -> Option<&str> {
        self.terms.iter().find(|(_, own)| differs(own)).map(|(name, _)| *name)
    }

    /// The member with the lowest limit, and that limit.
    fn lowest(&self, limit: impl Fn(&ClientTerms) -> u64) -> Option<(&str, u64)> {
        self.terms.iter().map(|(name, own)| (*name, limit(own))).min_by_key(|(_, limit)| *limit)
    }

    /// With `are_moved`, the operator gives clients other URLs, and so may give them certificates.
    async fn certificates(
        &self,
        url: &str,
        are_moved: bool,
        found: &mut Found,
    ) -> anyhow::Result<()> {
        if !url.starts_with("https:") {
            return Ok(());
        }
        let stranger = self.source.anonymous().with_flags(|flags| {
            (flags.cert, flags.key, flags.insecure_transport) = (None, None, false);
        });
        let target = stranger?.target(url).map_err(anyhow::Error::msg)?;
        // The member has just answered this command's own certificate.
        let requires = refuses(&target, self.source.global.dial_timeout)
            .await
            .context("connect without a certificate; repeat this, or raise --dial-timeout")?;
        if let Some(name) = self.member_that(|own| own.requires_certificate != requires) {
            let text = if requires {
                format!(
                    "{url} requires a client certificate, and the standby's member {name:?} would admit any client: give it https URLs and the source's --trusted-ca-file"
                )
            } else {
                format!(
                    "{url} admits clients without a certificate, and the standby's member {name:?} would refuse them: remove its --trusted-ca-file"
                )
            };
            found
                .extend((requires || !are_moved).then_some((Difference::ClientCertificates, text)));
        }
        if !(requires && self.has_users) {
            return Ok(());
        }
        let channel = self.source.anonymous().connect_to(url).await.map_err(failed)?;
        let names_user = match channel.unary(&read()).await {
            Err(error) if error.cause == Cause::Etcd(EtcdError::UserEmpty) => false,
            Err(error) if !error.cause.is_access_denied() => return Err(failed(error)),
            Ok(_) | Err(_) => true,
        };
        if let Some(name) = self.member_that(|own| own.certificate_names_user != names_user) {
            let text = format!(
                "of {url} and the standby's member {name:?}, only one takes a certificate's name as a user: give both the same --client-cert-auth"
            );
            found.push((Difference::CertificateUsers, text));
        }
        Ok(())
    }

    async fn limits(&self, url: &str, found: &mut Found) -> anyhow::Result<()> {
        let session = self.source.with_flags(|flags| flags.max_request_bytes = usize::MAX)?;
        let channel = session.connect_to(url).await.map_err(failed)?;
        let status = channel.unary(&pb::StatusRequest {}).await.map_err(failed)?;
        let may_serve_v2 = ["3.4.", "3.5."].iter().any(|it| status.version.starts_with(it));
        if may_serve_v2 && serves_v2(&session, url).await {
            let text = format!(
                "{url} serves etcd's v2 API, whose keys the standby neither has nor serves: move them to v3, and start etcd without --enable-v2"
            );
            found.push((Difference::V2Store, text));
        }
        let mut quota = u64::try_from(status.db_size_quota).ok().filter(|bytes| *bytes > 0);
        if quota.is_none() {
            // Before 3.6, the status lacks it.
            let page = Metrics::fetch(&session, url, channel.clone()).await.unwrap_or_default();
            quota = page.count("etcd_server_quota_backend_bytes", "");
        }
        match (quota, self.lowest(|own| own.quota_bytes)) {
            (Some(quota), Some((name, own))) if own < quota => {
                let text = format!(
                    "{url} has a quota of {quota} bytes, and the standby's member {name:?} of {own}: raise its --quota-backend-bytes, or run `quorate ctl settings set quota-backend-bytes SIZE` there"
                );
                found.push((Difference::Quota, text));
            }
            (None, _) => say(&format!("{url} does not report its quota: compare it yourself")),
            (Some(_), _) => {}
        }
        let size = (Difference::RequestSize, "--max-request-bytes", beyond_bytes as fn(u64) -> _);
        for ((kind, flag, beyond), lowest) in [
            (size, self.lowest(|own| own.request_bytes_max)),
            ((Difference::TxnOps, "--max-txn-ops", beyond_ops), self.lowest(|own| own.txn_ops_max)),
        ] {
            let Some((name, own)) = lowest else { continue };
            let Some(probe) = beyond(own) else { continue };
            if channel.unary(&probe).await.is_ok() {
                let text = format!(
                    "{url} admits more than the {flag} {own} of the standby's member {name:?}: give it the source's value"
                );
                found.push((kind, text));
            }
        }
        Ok(())
    }
}

/// Whether the server ends a connection before it speaks. TLS 1.3 refuses a client only after the
/// handshake. Any other failure, such as a timeout, shows nothing about the server's terms.
async fn refuses(target: &Target, timeout: Duration) -> anyhow::Result<bool> {
    use ErrorKind::{BrokenPipe, ConnectionReset, InvalidData, NotConnected, UnexpectedEof};
    let greet = async {
        let mut stream = target.connect().await?;
        stream.write_all(GREETING).await?;
        stream.flush().await?;
        stream.read_u8().await
    };
    let Err(error) = tokio::time::timeout(timeout, greet).await? else { return Ok(false) };
    // A TLS alert arrives as invalid data.
    let refusals = [InvalidData, BrokenPipe, ConnectionReset, NotConnected, UnexpectedEof];
    if refusals.contains(&error.kind()) { Ok(true) } else { Err(error.into()) }
}

fn read() -> pb::RangeRequest {
    pb::RangeRequest { key: KEY, serializable: true, count_only: true, ..<_>::default() }
}

/// A transaction that passes gRPC only where `--max-request-bytes` exceeds `limit`. etcd applies
/// that flag to writes, but derives the size of any message from it.
fn beyond_bytes(limit: u64) -> Option<pb::TxnRequest> {
    let limit = usize::try_from(limit).ok().filter(|bytes| *bytes < LARGEST_PROBE_BYTES)?;
    let wanted = limit + MESSAGE_OVERHEAD_BYTES + 1;
    let padding = Bytes::from(vec![0; wanted]);
    let with = |length: usize| {
        let compare = pb::Compare {
            key: KEY,
            target: compare::CompareTarget::Value.into(),
            target_union: Some(compare::TargetUnion::Value(padding.slice(..length))),
            ..<_>::default()
        };
        pb::TxnRequest { compare: vec![compare], ..<_>::default() }
    };
    let framing = with(wanted).encoded_len() - wanted;
    (wanted - framing..=wanted).map(with).find(|txn| txn.encoded_len() >= wanted)
}

/// A transaction with one operation more than `limit`, in the branch that is not taken.
fn beyond_ops(limit: u64) -> Option<pb::TxnRequest> {
    let limit =
        usize::try_from(limit).ok().filter(|it| *it < LARGEST_PROBE_BYTES / OPERATION_BYTES)?;
    let operation = pb::RequestOp { request: Some(request_op::Request::RequestRange(read())) };
    Some(pb::TxnRequest { failure: vec![operation; limit + 1], ..<_>::default() })
}

/// Without `--enable-v2`, etcd answers 404; with `--listen-client-http-urls`, no HTTP/1.1 at all.
async fn serves_v2(session: &Session, url: &str) -> bool {
    let status = async {
        let target = session.target(url).ok()?.http1_only();
        let stream = TokioIo::new(target.connect().await.ok()?);
        let (mut sender, connection) = http1::handshake(stream).await.ok()?;
        // The task ends once the sender and the response are dropped.
        tokio::spawn(connection);
        let request = Request::head("/v2/keys").header(HOST, target.host()).body(Body::empty());
        Some(sender.send_request(request.ok()?).await.ok()?.status())
    };
    let status = tokio::time::timeout(session.global.command_timeout, status).await;
    matches!(status, Ok(Some(StatusCode::OK | StatusCode::UNAUTHORIZED)))
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn closed_connection_is_a_refusal_and_silence_is_not() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let target = Target::parse(&listener.local_addr().unwrap().to_string(), None).unwrap();
        for (answer, is_refusal) in [(&[0_u8][..], false), (&[], true)] {
            let serve = async {
                let mut socket = listener.accept().await.unwrap().0;
                socket.read_exact(&mut [0; GREETING.len()]).await.unwrap();
                socket.write_all(answer).await.unwrap();
            };
            let (refused, ()) = tokio::join!(refuses(&target, Duration::from_mins(1)), serve);
            assert_eq!(refused.unwrap(), is_refusal);
        }
        assert!(refuses(&target, Duration::from_millis(10)).await.is_err());
    }

    #[test]
    fn probes_exceed_their_limit_by_the_least() {
        // The lengths of fields grow by a byte at 2 MiB.
        for limit in (0..24).map(|less| (3 << 19) + 12 - less).chain([1, 10 << 20]) {
            let bytes = beyond_bytes(limit).unwrap().encoded_len() - MESSAGE_OVERHEAD_BYTES;
            assert!((limit + 1..=limit + 2).contains(&(bytes as u64)), "{limit}");
        }
        assert_eq!(beyond_ops(128).unwrap().failure.len(), 129);
        assert_eq!([beyond_bytes(1 << 30), beyond_ops(1 << 30)], [None, None]);
    }

    #[test]
    fn refusal_names_each_difference_that_is_not_accepted() {
        let kinds =
            [Difference::TxnOps, Difference::V2Store, Difference::Quota, Difference::TxnOps];
        let found = || kinds.map(|kind| (kind, format!("{kind:?}"))).to_vec();
        let refusal = judge(found(), &[Difference::Quota]).unwrap_err().to_string();
        assert_eq!(refusal, "V2Store; TxnOps. If that is intended, add --accept v2-store,txn-ops");
        assert!(judge(Found::new(), &[]).is_ok());
    }
}
