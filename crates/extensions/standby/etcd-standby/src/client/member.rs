//! Calls to one member of the source.

use std::{
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use anyhow::{Context, Result, bail, ensure};
use quorate_dial::grpc::{Call, CallError, Code, decode, frame};
use quorate_etcd_client::{Streamed, Unary};
use quorate_etcd_kv::{
    feed::{FeedPosition, FeedReply, FeedRequest},
    standby::{Phase, StandbyCall, StandbyRequest, StatusCall},
};
use quorate_etcd_proto::etcdserverpb as pb;
use quorate_tasks::Runtime;

use super::{ClientPort, Server, SourceChannel};

/// The time that a member gets to accept a connection, or to answer a simple call.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a member holds a read of its feed that has no news.
const FEED_WAIT_MS: u32 = 1000;
/// The time that a member gets to send a batch.
const FEED_TIMEOUT: Duration = Duration::from_secs(10);

/// A connection with the `root` role, which is closed when it is dropped.
#[derive(Clone, Debug)]
pub(crate) struct Member {
    pub(crate) url: String,
    pub(crate) channel: Arc<dyn SourceChannel>,
    runtime: Runtime,
    pub(crate) id: u64,
    pub(crate) cluster_id: u64,
    pub(crate) version: String,
    /// A call has failed, perhaps because the token has expired.
    has_failed: Arc<AtomicBool>,
}

impl Member {
    pub(crate) async fn connect(source: &ClientPort, url: &str) -> Result<Self> {
        let channel = source.runtime.timeout(ANSWER_TIMEOUT, source.dialer.connect(url)).await;
        let mut member = Self {
            url: url.to_owned(),
            channel: channel.context("timed out")??,
            runtime: source.runtime.clone(),
            id: 0,
            cluster_id: 0,
            version: String::new(),
            has_failed: Arc::default(),
        };
        if let Some(path) = &source.config.credentials_file {
            member.log_in(path).await.context("log in with --standby-credentials-file")?;
        }
        if source.server == Server::Quorate {
            member.check_serves().await?;
        }
        let status = member.status().await?;
        let pb::ResponseHeader { member_id: id, cluster_id, .. } =
            status.header.unwrap_or_default();
        Ok(Self { id, cluster_id, version: status.version, has_failed: Arc::default(), ..member })
    }

    /// Whether the connection can be used again. It takes no quorum, unlike a new one.
    pub(crate) async fn is_usable(&self) -> bool {
        !self.has_failed.load(Relaxed) && self.status().await.is_ok()
    }

    pub(crate) async fn status(&self) -> Result<pb::StatusResponse> {
        self.call(&pb::StatusRequest {}).await
    }

    pub(crate) async fn members(&self, linearizable: bool) -> Result<Vec<pb::Member>> {
        Ok(self.call(&pb::MemberListRequest { linearizable }).await?.members)
    }

    /// Opens a stream of watches with its first request.
    pub(crate) async fn watch(&self, request: pb::WatchRequest) -> Result<Call> {
        let channel = self.channel.socket().context("the connection cannot watch")?;
        let call = channel.stream(pb::WatchRequest::PATH, &request);
        self.runtime.timeout(ANSWER_TIMEOUT, call).await.context("timed out")?.map_err(explained)
    }

    /// Reads the file anew, so that a password can change without a restart.
    async fn log_in(&mut self, path: &Path) -> Result<()> {
        let request = credentials(&std::fs::read(path)?)?;
        match self.call(&request).await {
            Ok(pb::AuthenticateResponse { token, .. }) => {
                self.channel = self.channel.with_token(token)?;
                Ok(())
            }
            // Authentication is off.
            Err(error) if code(&error) == Some(Code::FailedPrecondition) => Ok(()),
            Err(error) => Err(error),
        }
    }

    pub(crate) async fn call<R: Unary>(&self, request: &R) -> Result<R::Response> {
        self.call_within(ANSWER_TIMEOUT, request).await
    }

    pub(crate) async fn call_within<R: Unary>(
        &self,
        patience: Duration,
        request: &R,
    ) -> Result<R::Response> {
        let call = self.channel.unary(R::PATH, frame(request)?);
        let answer = self.runtime.timeout(patience, call).await;
        let answer = answer
            .context("timed out")
            .and_then(|answer| answer.and_then(decode).map_err(explained));
        // A compacted revision is an answer.
        if answer.as_ref().is_err_and(|error| code(error) != Some(Code::OutOfRange)) {
            self.has_failed.store(true, Relaxed);
        }
        answer
    }

    /// The changes after a position. Without one, it only makes the member record its changes.
    pub(crate) async fn read(&self, after: Option<FeedPosition>) -> Result<FeedReply> {
        let request = FeedRequest { after, wait_ms: FEED_WAIT_MS };
        self.call_within(FEED_TIMEOUT, &request).await
    }

    /// Refuses a cluster that stands by, as the standby itself does: its feed has no changes.
    async fn check_serves(&self) -> Result<()> {
        let call = Some(StandbyCall::Status(StatusCall { compare: false }));
        let status = self.call(&StandbyRequest { call }).await?;
        let serves = status.record.is_none_or(|record| record.phase() == Phase::Serving);
        ensure!(serves, "it is a standby: name the cluster that takes the writes");
        Ok(())
    }
}

/// The status with which the member has refused a call.
pub(crate) fn code(error: &anyhow::Error) -> Option<Code> {
    match error.downcast_ref() {
        Some(CallError::Status { code, .. }) => Some(*code),
        Some(_) | None => None,
    }
}

/// Adds the way out, where the status tells one.
fn explained(error: CallError) -> anyhow::Error {
    let error = anyhow::Error::from(error);
    match code(&error) {
        Some(Code::Unimplemented) => {
            error.context("it is not Quorate 0.2.0 or later; for etcd, use --standby-of-etcd")
        }
        Some(Code::PermissionDenied | Code::Unauthenticated | Code::InvalidArgument) => error
            .context(
                "the standby needs the root role, by --standby-credentials-file or its certificate",
            ),
        Some(_) | None => error,
    }
}

/// Only the line's end is dropped: spaces and a lone carriage return belong to the password.
fn credentials(mut file: &[u8]) -> Result<pb::AuthenticateRequest> {
    let mut decoder = quorate_text::LineDecoder::new();
    let mut lines = Vec::new();
    while let Some(line) = decoder.next_line(&mut file)? {
        lines.push(String::from_utf8(line).ok().context("the file is not UTF-8: save it so")?);
    }
    let mut lines = lines.iter().filter(|line| !line.trim().is_empty());
    let (Some((name, password)), None) =
        (lines.next().and_then(|it| it.split_once(':')), lines.next())
    else {
        bail!("the file must have one line, USER:PASSWORD");
    };
    Ok(pb::AuthenticateRequest { name: name.into(), password: password.into() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_are_one_line() {
        let wide = "\u{feff}root:a:b\r\n".encode_utf16().flat_map(u16::to_le_bytes);
        for (file, password) in [
            (&b"root:a:b"[..], "a:b"),
            (b"root:a:b\n \n", "a:b"),
            ("\u{feff}root:a:b\r\n\r\n".as_bytes(), "a:b"),
            (&wide.collect::<Vec<_>>(), "a:b"),
            (b"root: \"a\rb\" #\n", " \"a\rb\" #"),
        ] {
            let request = credentials(file).unwrap();
            assert_eq!((&request.name[..], &request.password[..]), ("root", password));
        }
        for text in ["", "secret", "root:a\nroot:b"] {
            assert!(!credentials(text.as_bytes()).unwrap_err().to_string().contains("secret"));
        }
    }
}
