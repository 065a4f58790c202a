//! Changes of the members or the feature level with `--consensus bft`, which each member of a
//! quorum must be asked to approve.

use prost::Message;
use quorate_cli_common::output;
use quorate_etcd_client::Cause;

use crate::client::{
    rpc::Call,
    session::{CallError, Session},
};

/// Makes a call. While its change awaits approvals, repeats the call at each endpoint.
pub(super) async fn ask<T: Message + Default>(
    session: &Session,
    call: Call,
) -> Result<T, CallError> {
    let mut awaits = match session.connect().await?.start(call.clone()).await {
        Err(error) if error.cause == Cause::AwaitsApprovals => error,
        outcome => return outcome,
    };
    // In reverse, since the first endpoint has most likely approved already.
    for endpoint in session.endpoints().iter().rev() {
        let again = async { session.connect_to(endpoint).await?.start(call.clone()).await };
        match again.await {
            Ok(answer) => return Ok(answer),
            Err(error) if error.cause == Cause::AwaitsApprovals => awaits = error,
            Err(error) => output::complain(format_args!("{endpoint}: {}", error.text)),
        }
    }
    Err(CallError { text: format!("{}: name them in --endpoints", awaits.text), ..awaits })
}
