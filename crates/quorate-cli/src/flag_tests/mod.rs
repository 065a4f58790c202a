//! Tests of the server's whole table of flags, with those of all extensions.

mod file;
mod help;
mod modes;
mod sources;

use std::ffi::OsString;

use quorate_daemon::flags::{self, Action, table::Flag};

fn read(
    program: &str,
    arguments: Vec<OsString>,
    variables: Vec<(OsString, OsString)>,
) -> Result<Action, String> {
    crate::extensions::install();
    flags::read(program, arguments, variables)
}

fn all_flags() -> impl Iterator<Item = &'static Flag> {
    crate::extensions::install();
    flags::table::flags()
}
