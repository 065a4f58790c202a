//! `prediction backtest`: replays a trace of sync times. It needs no cluster.

use std::{
    fs::File,
    io::Read,
    path::{Path, PathBuf},
};

use anyhow::{Context, ensure};
use clap::Subcommand;
use quorate_advice::{FamilyReport, prediction};
use quorate_cli_common::CliError;
use quorate_ctl::{client::session::Session, print::Shown};

use super::advice::render;

/// The largest trace, in bytes: more than a week of three members.
const SYNC_TRACE_BYTES_MAX: u64 = 16 << 20;

/// `prediction`
#[derive(Debug, Subcommand)]
pub(crate) enum PredictionVerb {
    /// Replay a trace of sync times, and show when each predictor warns
    Backtest {
        /// File with a line for each second: each member's mean sync time in ms, or - for no sync,
        /// separated by commas
        #[arg(long)]
        file: PathBuf,
    },
}

/// Runs a verb of `prediction`.
pub(crate) fn run(session: &Session, verb: PredictionVerb) -> Result<(), CliError> {
    let PredictionVerb::Backtest { file } = verb;
    let report = replay(&file).with_context(|| format!("replay {}", file.display()))?;
    session.show(&Shown(render(&report), report))
}

fn replay(path: &Path) -> anyhow::Result<FamilyReport> {
    let mut bytes = Vec::new();
    File::open(path)?.take(SYNC_TRACE_BYTES_MAX + 1).read_to_end(&mut bytes)?;
    ensure!(
        bytes.len() as u64 <= SYNC_TRACE_BYTES_MAX,
        "it is larger than {SYNC_TRACE_BYTES_MAX} bytes: split it, and replay each part"
    );
    prediction::replay(quorate_text::decode(&bytes)?.lines()).map_err(anyhow::Error::msg)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn oversized_trace_of_syncs_is_refused() {
        let file = tempfile::NamedTempFile::new().unwrap();
        file.as_file().set_len(SYNC_TRACE_BYTES_MAX + 1).unwrap();
        assert!(replay(file.path()).unwrap_err().to_string().contains("larger than"));
    }
}
