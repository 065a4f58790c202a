//! PD's and TiKV's services for a client in the member's own process: the loader of a restore.
//!
//! The client speaks gRPC over a pipe in memory, so it depends neither on the client port's
//! addresses and certificates nor on the restored users. Whoever wrote the data directory has asked
//! for its work, so it has all rights, and the gate of an unfinished restore does not stop it.

use std::{io, sync::Arc};

use futures_util::future::BoxFuture;
use quorate_dial::grpc::Channel;
use quorate_rpc::{ClientInfo, ClientTransport, Status, server::serve_connection};
use quorate_tikv_api::relaying_tikv_service;
use quorate_tikv_client::{DialFuture, Dialer};
use quorate_tikv_pd::{ClientRights, StoreAccess, pd_service};

use super::gate::Gate;

/// The bytes that each direction of a pipe holds.
const PIPE_BYTES: usize = 256 << 10;

/// See [`quorate_tikv_client::LocalDialer`].
#[derive(Debug)]
pub(super) struct OwnStore(pub(super) Arc<Gate>);

impl Dialer for OwnStore {
    fn dial<'a>(&'a self, _: &'a str) -> DialFuture<'a> {
        Box::pin(async {
            let backends = self.0.backends().await.map_err(io::Error::other)?;
            let services = vec![
                pd_service(Arc::clone(&backends.agent), Arc::new(AllRights)),
                relaying_tikv_service(Arc::clone(&backends.regions), Arc::new(AllRights)),
            ];
            let (near, far) = tokio::io::duplex(PIPE_BYTES);
            let transport = Arc::new(ClientTransport::default());
            let served = serve_connection(&transport, services, Box::new(far));
            tokio::spawn(served.map_err(io::Error::other)?);
            Channel::in_process(near).await
        })
    }

    fn follows_leader(&self) -> bool {
        false
    }
}

#[derive(Debug)]
struct AllRights;

impl StoreAccess for AllRights {
    fn rights(&self, _: &ClientInfo) -> Result<Option<Arc<ClientRights>>, Status> {
        Ok(None)
    }

    fn is_member<'a>(&'a self, _: &'a ClientInfo) -> BoxFuture<'a, bool> {
        Box::pin(async { true })
    }
}
