//! What the installed extensions add to the parsing of flags.

use std::sync::OnceLock;

use super::{Settings, table::Topic};

static ADDED: OnceLock<AddedFlags> = OnceLock::new();

#[derive(Debug)]
pub(crate) struct AddedFlags {
    /// The names of the extensions that the build has.
    pub(crate) extensions: Vec<&'static str>,
    /// Their flags.
    pub(crate) topics: Vec<Topic>,
    /// The name of each absent extension, with the names of its flags.
    pub(crate) absent: Vec<(&'static str, &'static [&'static str])>,
    /// Runs their checks that span several flags.
    pub(crate) finish: fn(&mut Settings) -> Result<(), String>,
}

/// Only the first call has an effect.
pub(crate) fn install(added: AddedFlags) {
    ADDED.get_or_init(|| added);
}

/// The installed additions; none if flags were parsed before [`install`].
pub(super) fn get() -> &'static AddedFlags {
    ADDED.get_or_init(|| AddedFlags {
        extensions: Vec::new(),
        topics: Vec::new(),
        absent: Vec::new(),
        finish: |_| Ok(()),
    })
}
