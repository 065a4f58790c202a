//! A server's client for its discovery service, which is another cluster, dialled as by `ctl`.

use std::time::Duration;

use clap::Parser;
use quorate_cli_common::{CliError, discovery::DiscoveryClient};
use quorate_etcd_client::Unary;
use quorate_etcd_proto::{
    etcdserverpb::{PutRequest, RangeRequest},
    mvccpb::KeyValue,
};
use tokio::runtime::{Builder, Runtime};

use super::session::Session;
use crate::{
    Program,
    args::{Global, prefix_end, syntax},
};

/// The pause between attempts to reach the service. As in etcd, they never stop.
const RETRY_PAUSE: Duration = Duration::from_secs(2);

#[derive(Debug, Parser)]
struct Flags {
    #[command(flatten)]
    global: Global,
}

#[derive(Debug)]
struct GrpcDiscovery {
    session: Session,
    runtime: Runtime,
}

/// Creates a client from these `ctl` flags. It ignores `ETCDCTL_*`, since those variables are meant
/// for the cluster that is being bootstrapped.
pub fn connect_discovery(flags: Vec<String>) -> Result<Box<dyn DiscoveryClient>, CliError> {
    let grammar = syntax::grammar::<Flags>().mut_args(|flag| flag.env(None));
    let Flags { global } = syntax::parse(grammar, flags.into_iter().map(Into::into).collect())
        .map_err(|error| CliError::Usage(format!("--discovery-*: {error}")))?;
    let session = Session::new(Program::Quorate, global, "Password for discovery: ")?;
    let runtime = Builder::new_current_thread().enable_all().build()?;
    Ok(Box::new(GrpcDiscovery { session, runtime }))
}

impl DiscoveryClient for GrpcDiscovery {
    fn list(&self, prefix: &str) -> Result<Vec<KeyValue>, CliError> {
        let key = prefix.to_owned().into();
        let range_end = prefix_end(prefix.as_bytes());
        let request = RangeRequest { key, range_end, ..RangeRequest::default() };
        Ok(self.retry(&request)?.kvs)
    }

    fn put(&self, key: String, value: String) -> Result<(), CliError> {
        let request = PutRequest { key: key.into(), value: value.into(), ..PutRequest::default() };
        self.retry(&request).map(drop)
    }
}

impl GrpcDiscovery {
    fn retry<R: Unary>(&self, request: &R) -> Result<R::Response, CliError> {
        loop {
            match self.runtime.block_on(self.session.unary(request)) {
                Err(error) if error.is_transient => {
                    tracing::warn!(error = error.text, "the discovery service does not answer");
                    std::thread::sleep(RETRY_PAUSE);
                }
                outcome => return Ok(outcome?),
            }
        }
    }
}
