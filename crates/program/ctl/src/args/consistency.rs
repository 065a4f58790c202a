//! The hook behind `--consistency-level` and `--session-file`.

use tonic::{Status, codegen::http::HeaderMap};

use super::Global;
use crate::slot::Slot;

pub(crate) static CONSISTENCY: Slot<Consistency> = Slot::new();

/// An implementation of consistency levels.
#[derive(Clone, Copy, Debug)]
pub struct Consistency {
    /// Validates `--consistency-level`, and returns it in the form that is sent.
    pub parse: fn(&str) -> Result<String, String>,
    /// Adds the flags' metadata to a request.
    pub add_headers: fn(&Global, &mut HeaderMap) -> Result<(), Status>,
    /// Reads the metadata of a successful reply.
    pub handle_reply: fn(&Global, &HeaderMap) -> Result<(), Status>,
}

pub(super) fn levels(text: &str) -> Result<String, String> {
    let hook = CONSISTENCY.require("--consistency-level").map_err(|error| error.to_string())?;
    (hook.parse)(text)
}
