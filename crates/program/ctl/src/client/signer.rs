//! The hook behind `--signing-key-file`: a client that takes over some of a channel's calls.

use std::{any::Any, fmt::Debug, sync::Arc};

use quorate_cli_common::CliError;
use tonic::{
    body::Body,
    codegen::http::{Request, Response},
};

use super::session::{Pending, Session};
use crate::slot::Slot;

pub(crate) static SIGNER: Slot<OpenSigner> = Slot::new();

/// Returns the client that a session's flags ask for, if any.
pub type OpenSigner = fn(&Session) -> Result<Option<Arc<dyn Signer>>, CliError>;

/// A client that signs requests.
pub trait Signer: Any + Debug + Send + Sync {
    /// Whether it takes the calls of the method at `path`.
    fn serves(&self, path: &str) -> bool;

    /// Makes a call, and returns the response that a server would give.
    fn send(&self, request: Request<Body>) -> Pending<'_, Response<Body>>;
}
