//! Reads the keys of a range in order, one page at a time, from a cluster or a restored backup.

use std::{cmp::Ordering, collections::VecDeque, fmt};

use anyhow::Context;
use bytes::Bytes;
use prost::Message;
use quorate_cli_common::CliError;
use quorate_etcd_client::Cause;
use quorate_etcd_common::errors::EtcdError;
use quorate_etcd_kv::{RangeStream, Reader};
use quorate_etcd_proto::{
    etcdserverpb::{RangeRequest, RangeResponse},
    mvccpb::KeyValue,
};
use tonic::Code;

use crate::{
    args::coded,
    client::{channel::Channel, rpc::Call},
    verbs::keys::moment::PointInTime,
};

/// etcd's API limits a page only by its keys, so their number starts low, and follows their sizes.
const PAGE_KEYS_FIRST: i64 = 8;
const UNDO_PAGE_KEYS_MAX: i64 = 1_000;
/// The size that a page aims at.
const PAGE_BYTES: usize = 1 << 20;
/// A larger response is not read, and fewer keys are asked for. A single key may have any size.
const UNDO_PAGE_BYTES_MAX: usize = 8 << 20;

/// The refusal of a moment that the cluster no longer has.
#[derive(Debug)]
pub(super) struct Compacted(pub(super) PointInTime);

impl fmt::Display for Compacted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            PointInTime::Revision(revision) => write!(f, "revision {revision}")?,
            PointInTime::Time(_) => f.write_str("that time")?,
        }
        f.write_str(" is compacted, and nothing was written")
    }
}

impl std::error::Error for Compacted {}

impl From<Compacted> for CliError {
    fn from(error: Compacted) -> Self {
        Self::Failed(error.into())
    }
}

/// A range that is being read.
pub(super) struct Scan {
    /// `None` after the last page.
    pages: Option<Pages>,
    page: VecDeque<KeyValue>,
}

enum Pages {
    Cluster(Box<ClusterPages>),
    Backup(Box<RangeStream>),
}

struct ClusterPages {
    channel: Channel,
    /// The request for the next page.
    request: RangeRequest,
    is_past: bool,
}

impl Scan {
    /// Reads the cluster at the revision of `range`, and fails if that is compacted.
    pub(super) fn of_past(channel: Channel, range: RangeRequest) -> Self {
        Self::of_cluster(channel, range, true)
    }

    /// The same, but goes on with the newest state then: each key is guarded by its own revision.
    pub(super) fn of_present(channel: Channel, range: RangeRequest) -> Self {
        Self::of_cluster(channel, range, false)
    }

    fn of_cluster(channel: Channel, range: RangeRequest, is_past: bool) -> Self {
        let request = RangeRequest { limit: PAGE_KEYS_FIRST, ..range };
        let pages = Pages::Cluster(ClusterPages { channel, request, is_past }.into());
        Self { pages: Some(pages), page: VecDeque::new() }
    }

    pub(super) fn of_backup(reader: &Reader, range: &RangeRequest) -> anyhow::Result<Self> {
        let stream = reader.range_stream(range, PAGE_BYTES).context("read the backup")?;
        Ok(Self { pages: Some(Pages::Backup(stream.into())), page: VecDeque::new() })
    }

    /// The next key, which stays the next.
    pub(super) async fn peek(&mut self) -> Result<Option<&[u8]>, CliError> {
        while let Some(pages) = self.pages.as_mut().filter(|_| self.page.is_empty()) {
            let (kvs, has_more) = match pages {
                Pages::Cluster(pages) => pages.next().await.map(|it| (it.kvs, it.more))?,
                Pages::Backup(stream) => {
                    // A signal is noticed only while the task waits.
                    tokio::task::yield_now().await;
                    let chunk = stream.next_chunk().context("read the backup")?;
                    chunk.map_or((Vec::new(), false), |it| (it.kvs, true))
                }
            };
            self.page = kvs.into();
            if !has_more {
                self.pages = None;
            }
        }
        Ok(self.page.front().map(|it| &*it.key))
    }

    /// Takes the pair whose key [`Self::peek`] has returned.
    pub(super) fn take(&mut self) -> Option<KeyValue> {
        self.page.pop_front()
    }
}

/// A key with its past and its present version.
pub(super) type Versions = (Bytes, Option<KeyValue>, Option<KeyValue>);

/// The next key of either scan. With `only_past`, it ends where the past does.
pub(super) async fn next_of_both(
    past: &mut Scan,
    present: &mut Scan,
    only_past: bool,
) -> Result<Option<Versions>, CliError> {
    let order = match (past.peek().await?, present.peek().await?) {
        (Some(then), Some(now)) => then.cmp(now),
        (Some(_), None) => Ordering::Less,
        (None, Some(_)) if !only_past => Ordering::Greater,
        (None, _) => return Ok(None),
    };
    let then = if order.is_le() { past.take() } else { None };
    let now = if order.is_ge() { present.take() } else { None };
    let key = then.as_ref().or(now.as_ref()).map_or_default(|it| it.key.clone());
    Ok(Some((key, then, now)))
}

impl ClusterPages {
    async fn next(&mut self) -> Result<RangeResponse, CliError> {
        let Self { channel, request, is_past } = self;
        let page: RangeResponse = loop {
            let mut call = Call::of(request);
            call.answer_bytes_max = (request.limit > 1).then_some(UNDO_PAGE_BYTES_MAX);
            let error = match channel.start(call).await {
                Ok(page) => break page,
                Err(error) => error,
            };
            let is_compacted = error.cause == Cause::Etcd(EtcdError::Compacted);
            let is_large = error.cause == Cause::Other
                && error.status.as_ref().is_some_and(|it| it.code() == Code::OutOfRange);
            if is_compacted && *is_past {
                return Err(Compacted(PointInTime::Revision(request.revision)).into());
            } else if is_compacted && request.revision > 0 {
                request.revision = 0;
            } else if is_large && request.limit > 1 {
                request.limit = (request.limit / 4).max(1);
            } else {
                return Err(error.into());
            }
        };
        match page.kvs.last() {
            Some(last) => request.key = [&last.key[..], b"\0"].concat().into(),
            None if page.more => return Err(coded(1, "the server has sent an empty page of keys")),
            None => {}
        }
        let fitting = page.kvs.len() * PAGE_BYTES / page.encoded_len().max(1);
        let fitting = i64::try_from(fitting).unwrap_or(i64::MAX);
        request.limit = fitting.min(request.limit * 4).clamp(1, UNDO_PAGE_KEYS_MAX);
        Ok(page)
    }
}
