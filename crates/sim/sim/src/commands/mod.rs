//! The subcommands of `quorate-sim`, one per file.

pub(crate) mod elections;
pub(crate) mod explore;
pub(crate) mod lesson;
pub(crate) mod mutants;
pub(crate) mod output;
pub(crate) mod replay;
pub(crate) mod run;
pub(crate) mod shrink;
pub(crate) mod topology;
pub(crate) mod worlds;
