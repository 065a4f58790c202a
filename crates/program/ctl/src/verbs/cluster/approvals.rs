//! Membership changes with `--consensus bft`, which each member of a quorum must be asked to
//! approve.

use quorate_cli_common::output;
use quorate_etcd_proto::grpc::cluster_client::ClusterClient;
use tonic::{Response, Status};

use crate::client::{
    channel::Channel,
    session::{self, CallError, Session},
};

/// In the refusal of a member that has approved, while too few others have.
const AWAITS: &str = "the change awaits approvals";

/// Makes a membership call. While the change awaits approvals, repeats the call at each endpoint.
pub(super) async fn ask<T>(
    session: &Session,
    call: impl AsyncFn(ClusterClient<Channel>) -> Result<Response<T>, Status>,
) -> Result<T, CallError> {
    let mut awaits = match session.call(call(session::cluster(session.connect().await?))).await {
        Err(error) if error.text.contains(AWAITS) => error,
        outcome => return outcome,
    };
    // In reverse, since the first endpoint has most likely approved already.
    for endpoint in session.endpoints().iter().rev() {
        let again = async {
            session.call(call(session::cluster(session.connect_to(endpoint).await?))).await
        };
        match again.await {
            Ok(answer) => return Ok(answer),
            Err(error) if error.text.contains(AWAITS) => awaits = error,
            Err(error) => output::complain(format_args!("{endpoint}: {}", error.text)),
        }
    }
    Err(CallError { text: format!("{}: name them in --endpoints", awaits.text), ..awaits })
}
