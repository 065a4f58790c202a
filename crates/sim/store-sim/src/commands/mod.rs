//! The subcommands. Each returns whether its checks passed.

mod bench;
mod seeds;

pub(crate) use self::{
    bench::bench,
    seeds::{mutants, run, shrink, trace},
};

type Outcome<T = bool> = Result<T, Box<dyn std::error::Error>>;
