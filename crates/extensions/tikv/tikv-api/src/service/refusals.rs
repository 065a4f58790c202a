//! The answers to methods that are not served, and the one refusal that must be a status.
//!
//! Clients take a failed call for a broken connection, and retry it for up to a minute. So a method
//! whose response has a field for an error's text is refused there.

use bytes::Bytes;
use http::{HeaderMap, header::USER_AGENT};
use quorate_rpc::Status;
use quorate_tikv_proto::PERMISSION_DENIED;
use quorate_tikv_txn::KvResponse;

/// The encoded response that refuses `method`, or else the status.
pub(super) fn refusal(method: &str) -> Result<Bytes, Status> {
    let text = format!("Quorate does not serve tikvpb.Tikv/{method}");
    let field = match method {
        "RegisterLockObserver"
        | "CheckLockObserver"
        | "RemoveLockObserver"
        | "PhysicalScanLock" => 1,
        "KvImport"
        | "KvPrepareFlashbackToVersion"
        | "KvFlashbackToVersion"
        | "RawCoprocessor"
        | "BatchCoprocessor"
        | "GetLockWaitHistory" => 2,
        "Coprocessor" | "CoprocessorStream" => 4,
        _ => return Err(Status::unimplemented(text)),
    };
    let mut response = Vec::new();
    prost::encoding::string::encode(field, &text, &mut response);
    Ok(response.into())
}

/// The status that replaces a refused raw scan of the Rust client, which names its gRPC library.
///
/// The build of that client in the Python package ignores a raw scan's region error, and returns no
/// keys. Later builds hand these two region errors to the program, as they do with a status.
pub(super) fn status_for_rust_client(response: &KvResponse, headers: &HeaderMap) -> Option<Status> {
    let KvResponse::RawScan(scan) = response else { return None };
    let error = scan.region_error.as_ref()?;
    headers.get(USER_AGENT).filter(|agent| agent.as_bytes().starts_with(b"tonic/"))?;
    let why = error.message.clone();
    if error.server_is_busy.is_some() {
        Some(Status::resource_exhausted(why))
    } else if why.starts_with(PERMISSION_DENIED) {
        Some(Status::permission_denied(why))
    } else {
        error.raft_entry_too_large.map(|_| Status::invalid_argument(why))
    }
}

#[cfg(test)]
mod tests {
    use quorate_rpc::Code;
    use quorate_tikv_txn::KvMethod;

    use super::*;
    use crate::errors::{busy, described};

    #[test]
    fn only_a_refused_raw_scan_of_the_rust_client_is_a_status() {
        let code = |agent: &str, response: &KvResponse| {
            let headers = HeaderMap::from_iter([(USER_AGENT, agent.parse().unwrap())]);
            status_for_rust_client(response, &headers).map(|status| status.code())
        };
        for (response, expected) in [
            (KvMethod::RawScan.refusal(PERMISSION_DENIED), Some(Code::PermissionDenied)),
            (KvMethod::RawScan.refusal("too much"), Some(Code::InvalidArgument)),
            (KvMethod::RawScan.region_error(busy("rate")), Some(Code::ResourceExhausted)),
            (KvMethod::RawScan.region_error(described("moved".into())), None),
            (KvMethod::RawBatchGet.refusal(PERMISSION_DENIED), None),
        ] {
            assert_eq!(code("tonic/0.10.2", &response), expected, "{response:?}");
            assert_eq!(code("grpc-go/1.64.0", &response), None);
        }
    }
}
