//! The flags that limit a backup, a restore or an import of regions.

use clap::{Args, value_parser};
use quorate_tikv_backup::TransferPace;

const CONCURRENCY_DEFAULT: u8 = 4;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Args)]
pub(crate) struct PaceArgs {
    /// Regions to read or to restore at a time, from 1 to 32 [default: 4]
    #[arg(long, value_name = "COUNT", value_parser = value_parser!(u8).range(1..=32))]
    concurrency: Option<u8>,
    /// MiB of the regions' keys and values per second [default: no limit]
    #[arg(long, value_name = "MIB", value_parser = value_parser!(u32).range(1..))]
    rate_limit: Option<u32>,
}

impl From<PaceArgs> for TransferPace {
    fn from(PaceArgs { concurrency, rate_limit }: PaceArgs) -> Self {
        let bytes_per_second = u64::from(rate_limit.unwrap_or(0)) << 20;
        Self::new(concurrency.unwrap_or(CONCURRENCY_DEFAULT).into(), bytes_per_second)
    }
}
