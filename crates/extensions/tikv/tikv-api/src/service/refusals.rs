//! The answers to methods that are not served.
//!
//! Clients take a failed call for a broken connection, and retry it for up to a minute. So a method
//! whose response has a field for an error's text is refused there.

use bytes::Bytes;
use quorate_rpc::Status;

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
