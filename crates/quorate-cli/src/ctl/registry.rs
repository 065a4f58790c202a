//! The client that a server is of its discovery service: another cluster, reached as `ctl` reaches any.

use std::time::Duration;

use clap::Parser;
use quorate_proto::{
    etcdserverpb::{PutRequest, RangeRequest},
    mvccpb::KeyValue,
};
use tokio::runtime::{Builder, Runtime};

use super::{
    Program,
    args::{Global, prefix_end},
    session::{CallError, Session},
    syntax,
};
use crate::Failure;

/// The pause before a service that could not be reached is asked again. It is waited for without an end, as by etcd.
const RETRY_PAUSE: Duration = Duration::from_secs(2);

#[derive(Debug, Parser)]
struct Flags {
    #[command(flatten)]
    global: Global,
}

/// Keys in the discovery service.
#[derive(Debug)]
pub(crate) struct Registry {
    session: Session,
    runtime: Runtime,
}

impl Registry {
    /// With these flags of `ctl`, and none of its variables: those are meant for the cluster that is being made.
    pub(crate) fn new(flags: impl Iterator<Item = String>) -> Result<Self, Failure> {
        let grammar = syntax::grammar::<Flags>().mut_args(|flag| flag.env(None));
        let Flags { global } = syntax::parse(grammar, flags.map(Into::into).collect())
            .map_err(|error| Failure::Usage(format!("--discovery-*: {error}")))?;
        let session = Session::new(Program::Quorate, global, "Password for discovery: ")?;
        Ok(Self { session, runtime: Builder::new_current_thread().enable_all().build()? })
    }

    /// All pairs whose keys begin so.
    pub(crate) fn list(&self, prefix: &str) -> Result<Vec<KeyValue>, Failure> {
        let (key, range_end) = (prefix.to_owned().into(), prefix_end(prefix.as_bytes()));
        let request = RangeRequest { key, range_end, ..RangeRequest::default() };
        self.insist(async |session| {
            Ok(session
                .call(super::session::kv(session.connect().await?).range(request.clone()))
                .await?
                .kvs)
        })
    }

    pub(crate) fn put(&self, key: String, value: String) -> Result<(), Failure> {
        let request = PutRequest { key: key.into(), value: value.into(), ..PutRequest::default() };
        self.insist(async |session| {
            session
                .call(super::session::kv(session.connect().await?).put(request.clone()))
                .await
                .map(drop)
        })
    }

    fn insist<T>(
        &self,
        mut call: impl AsyncFnMut(&Session) -> Result<T, CallError>,
    ) -> Result<T, Failure> {
        loop {
            match self.runtime.block_on(call(&self.session)) {
                Err(error) if error.may_pass => {
                    tracing::warn!(error = error.text, "the discovery service does not answer");
                    std::thread::sleep(RETRY_PAUSE);
                }
                outcome => return Ok(outcome?),
            }
        }
    }
}
