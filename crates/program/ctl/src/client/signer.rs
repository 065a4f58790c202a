//! The hook behind `--signing-key-file`: a client that takes over some of a channel's calls.

use std::{any::Any, fmt::Debug, sync::Arc};

use parking_lot::Mutex;
use quorate_cli_common::{CliError, output};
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
    /// Makes a call, and returns the response that a server would give.
    fn send(&self, request: Request<Body>) -> Pending<'_, Response<Body>>;
}

/// Warns that one member is believed, once for each `call` in a run.
pub(super) fn warn_unconfirmed(call: &str) {
    static WARNED: Mutex<Vec<String>> = Mutex::new(Vec::new());
    let mut warned = WARNED.lock();
    if warned.iter().all(|known| known != call) {
        warned.push(call.to_owned());
        output::complain(format_args!(
            "Warning: the answer of {call} is not confirmed: one member is believed"
        ));
    }
}

impl Session {
    /// Notes a call that one member answers, of which a user with a signing key is warned.
    pub fn believe(&self, call: &str) {
        if self.global.has_signing_key() {
            warn_unconfirmed(call);
        }
    }
}
