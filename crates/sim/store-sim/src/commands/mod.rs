//! The subcommands. Each says whether its checks passed.

mod bench;
mod options;
mod seeds;

pub(crate) use self::{
    bench::bench,
    seeds::{mutants, run, trace},
};

type Outcome<T = bool> = Result<T, Box<dyn std::error::Error>>;
