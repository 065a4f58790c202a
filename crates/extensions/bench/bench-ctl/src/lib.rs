//! `quorate bench`: the loads of `quorate-bench`, with the connection flags of `ctl`.

mod command;

use quorate_ctl::{Extension, extension::ProgramCommand};

/// The command `bench`.
pub static EXTENSION: Extension = Extension {
    commands: &[ProgramCommand { name: "bench", grammar: command::grammar, run: command::run }],
    ..Extension::EMPTY
};
