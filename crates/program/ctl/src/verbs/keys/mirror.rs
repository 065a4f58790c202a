//! `make-mirror`: copies keys to another cluster at one revision, and then every later change.
//!
//! The changes of one revision arrive as one transaction, if they fit into one. Leases and
//! revisions are not copied.

use std::{cell::Cell, ffi::OsString, num::NonZeroUsize, time::Duration};

use bytes::Bytes;
use clap::Args;
use quorate_cli_common::{CliError, output};
use quorate_etcd_proto::{
    etcdserverpb::{
        DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest, WatchCreateRequest,
        WatchResponse, request_op::Request,
    },
    mvccpb::{Event, KeyValue, event::EventType},
};
use tokio::sync::mpsc;

use super::watch;
use crate::{
    args::{Global, bad_arguments, bytes, exactly, prefix_range},
    client::{
        channel::Channel,
        rpc::NO_TIMEOUT,
        session::{CallError, Session},
    },
};

/// The number of keys per range request.
const MIRROR_PAGE_KEYS_MAX: i64 = 1000;

/// The interval at which the number of copied keys and changes is printed.
const REPORT_INTERVAL: Duration = Duration::from_secs(30);

/// `make-mirror`
#[derive(Clone, Debug, Args)]
pub(crate) struct MirrorArgs {
    /// Endpoint of the destination
    arguments: Vec<String>,
    /// Copy only keys with this prefix
    #[arg(long, default_value = "")]
    prefix: OsString,
    /// Copy only the changes from this revision on
    #[arg(long, default_value_t = 0)]
    rev: i64,
    /// Maximum number of changes per transaction; 0 means no limit
    #[arg(long, default_value_t = 128)]
    max_txn_ops: usize,
    /// Replace the prefix with this one at the destination
    #[arg(long, default_value = "")]
    dest_prefix: OsString,
    /// Strip the prefix at the destination
    #[arg(long)]
    no_dest_prefix: bool,
    /// As --cert, for the destination
    #[arg(long)]
    dest_cert: Option<String>,
    /// As --key, for the destination
    #[arg(long)]
    dest_key: Option<String>,
    /// As --cacert, for the destination
    #[arg(long)]
    dest_cacert: Option<String>,
    /// As --insecure-transport, for the destination
    #[arg(long, default_value_t = true)]
    dest_insecure_transport: bool,
    /// As --user, for the destination
    #[arg(long, default_value = "")]
    dest_user: String,
    /// As --password, for the destination
    #[arg(long, default_value = "")]
    dest_password: String,
}

impl MirrorArgs {
    fn new_prefix(&self) -> Result<Bytes, CliError> {
        match (self.no_dest_prefix, self.dest_prefix.is_empty()) {
            (true, false) => Err(bad_arguments(
                "`--dest-prefix` and `--no-dest-prefix` cannot be set at the same time, choose one",
            )),
            (false, true) => Ok(bytes(self.prefix.clone())),
            _ => Ok(bytes(self.dest_prefix.clone())),
        }
    }

    /// The destination's session, which has the source's timeouts and limits but not its
    /// credentials.
    fn destination(self, source: &Session) -> Result<Session, CliError> {
        let [endpoint] = exactly(self.arguments, "make-mirror takes one destination argument")?;
        let global = Global {
            endpoints: vec![endpoint],
            cert: self.dest_cert,
            key: self.dest_key,
            cacert: self.dest_cacert,
            insecure_transport: self.dest_insecure_transport,
            insecure_skip_tls_verify: false,
            user: self.dest_user,
            password: self.dest_password,
            auth_jwt_token: String::new(),
            discovery_srv: String::new(),
            ..Global::clone(&source.global)
        };
        Session::new(source.program, global.unsigned(), "Destination Password: ")
    }
}

/// Copies until something fails.
pub(crate) async fn run(source: &Session, args: MirrorArgs) -> Result<(), CliError> {
    let start_revision = args.rev;
    let mirror = Mirror {
        prefix: bytes(args.prefix.clone()),
        new_prefix: args.new_prefix()?,
        txn_ops_max: NonZeroUsize::new(args.max_txn_ops).unwrap_or(NonZeroUsize::MAX),
        destination: args.destination(source)?.connect().await?,
        copied: Cell::new(0),
    };
    tokio::try_join!(mirror.copy(source, start_revision), mirror.report()).map(drop)
}

struct Mirror {
    prefix: Bytes,
    new_prefix: Bytes,
    txn_ops_max: NonZeroUsize,
    destination: Channel,
    copied: Cell<usize>,
}

impl Mirror {
    async fn copy(&self, source: &Session, mut start_revision: i64) -> Result<(), CliError> {
        if start_revision <= 1 {
            start_revision = self.copy_keys(source).await?.saturating_add(1);
        }
        let (key, range_end) = prefix_range(&self.prefix);
        let request = WatchCreateRequest { key, range_end, start_revision, ..Default::default() };
        let (sender, answers) = mpsc::channel(1);
        tokio::try_join!(watch::follow(source, request, sender), self.copy_changes(answers))
            .map(drop)
    }

    /// Copies all keys, and returns the revision at which they were read.
    async fn copy_keys(&self, source: &Session) -> Result<i64, CallError> {
        let client = source.connect().await?;
        let (key, range_end) = prefix_range(&self.prefix);
        let mut request =
            RangeRequest { key, range_end, limit: MIRROR_PAGE_KEYS_MAX, ..Default::default() };
        loop {
            let page = client.unary_within(NO_TIMEOUT, &request).await?;
            if request.revision == 0 {
                request.revision = page.header.unwrap_or_default().revision;
            }
            for pair in &page.kvs {
                self.write(vec![self.operation(EventType::Put, pair)]).await?;
            }
            match page.kvs.last() {
                Some(last) if page.more => request.key = [&last.key[..], b"\0"].concat().into(),
                _ => return Ok(request.revision),
            }
        }
    }

    async fn copy_changes(
        &self,
        mut answers: mpsc::Receiver<WatchResponse>,
    ) -> Result<(), CliError> {
        let revision = |event: &Event| event.kv.as_ref().map(|pair| pair.mod_revision);
        let operation = |event: &Event| Some(self.operation(event.r#type(), event.kv.as_ref()?));
        while let Some(answer) = answers.recv().await {
            let revisions = answer.events.chunk_by(|one, next| revision(one) == revision(next));
            for events in revisions.flat_map(|events| events.chunks(self.txn_ops_max.get())) {
                self.write(events.iter().filter_map(operation).collect()).await?;
            }
        }
        Ok(())
    }

    fn operation(&self, kind: EventType, pair: &KeyValue) -> RequestOp {
        let rest = pair.key.strip_prefix(&self.prefix[..]).unwrap_or(&pair.key);
        let key = [&self.new_prefix[..], rest].concat().into();
        let value = pair.value.clone();
        let request = match kind {
            EventType::Put => Request::RequestPut(PutRequest { key, value, ..Default::default() }),
            EventType::Delete => {
                Request::RequestDeleteRange(DeleteRangeRequest { key, ..Default::default() })
            }
        };
        RequestOp { request: Some(request) }
    }

    async fn write(&self, success: Vec<RequestOp>) -> Result<(), CallError> {
        let count = success.len();
        self.destination
            .unary_within(NO_TIMEOUT, &TxnRequest { success, ..Default::default() })
            .await?;
        self.copied.update(|copied| copied + count);
        Ok(())
    }

    async fn report(&self) -> Result<(), CliError> {
        loop {
            tokio::time::sleep(REPORT_INTERVAL).await;
            output::line(self.copied.get())?;
        }
    }
}
