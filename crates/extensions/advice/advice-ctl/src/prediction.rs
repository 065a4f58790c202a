//! `prediction backtest`: replays a trace of sync times. It needs no cluster.

use std::path::{Path, PathBuf};

use anyhow::Context;
use clap::Subcommand;
use quorate_advice::{FamilyReport, prediction};
use quorate_cli_common::CliError;
use quorate_ctl::{client::session::Session, print::Shown};

use super::{
    advice::render,
    trace::{Trace, TraceForm},
};

/// The largest trace, in bytes: more than a week of three members.
const SYNC_TRACE_BYTES_MAX: u64 = 16 << 20;
/// The most columns of a trace.
const TRACE_MEMBERS_MAX: usize = 9;
const SYNCS: TraceForm = TraceForm {
    bytes_max: SYNC_TRACE_BYTES_MAX,
    columns_max: TRACE_MEMBERS_MAX,
    value_max: 1e9,
    has_gaps: true,
    remedy: "give a line for each second, with each member's sync time in ms or -, and without times",
};

/// `prediction`
#[derive(Debug, Subcommand)]
pub(crate) enum PredictionVerb {
    /// Replay a trace of sync times, and show when each predictor warns
    Backtest {
        /// File with a line for each second: each member's mean sync time in ms, or - for no sync,
        /// separated by commas, semicolons or tabs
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
    prediction::replay(Trace::read(path, &SYNCS)?.rows()).map_err(anyhow::Error::msg)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Result<Vec<Vec<Option<f64>>>, String> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, text).unwrap();
        let trace = Trace::read(file.path(), &SYNCS).map_err(|error| error.to_string())?;
        Ok(trace.rows().map(<[_]>::to_vec).collect())
    }

    #[test]
    fn trace_is_read_as_spreadsheets_save_it() {
        for text in [
            "1234,2.5\n-,2",
            "1.234e3,\t2.5\t\n\n-, 2\n\n",
            "\"1234\",\"2.5\"\n\"-\",\"2\"\n\"\",\"\"\n",
            "1234,2.5,\n-,2,\n,,\n",
            ",,\n,1234,2.5\n,-,2",
            "1234;2.5\n-;2",
            "1234\t2.5\t\n-\t2\t",
            "1234\t2,5\n-\t2",
            "sep=;\n1.234;2,5\n-;2",
            "1\u{a0}234,0;2,50\n-;2",
            "\"1,234\",2.5\n-,2",
            "1234,\"2,5\"\n-,2",
            "# Exported, 2027\nSyncs of db1; in ms\n\n\"db1, ms\",db2\n1234,2.5\n-,2",
        ] {
            assert_eq!(
                read(text).unwrap(),
                [[Some(1234.0), Some(2.5)], [None, Some(2.0)]],
                "{text}"
            );
        }
        assert_eq!(
            read("1.234,2\n2,3").unwrap(),
            [[Some(1.234), Some(2.0)], [Some(2.0), Some(3.0)]]
        );
        assert_eq!(read("1,234;0,125").unwrap(), [[Some(1.234), Some(0.125)]]);
    }

    #[test]
    fn bad_trace_is_refused_with_its_line() {
        for (text, named) in [
            ("a,b\n1,2\n\n1,NaN", "line 4: column 2 is not a number"),
            ("-1", "line 1: column 1"),
            ("n/a\n1", "line 1: column 1"),
            ("#DIV/0!\n1", "line 1: column 1"),
            ("1\nb\n1", "line 2: column 1"),
            ("1,,2", "line 1: column 2"),
            (",2\n1,2", "line 2: column 1 is empty in the first row"),
            ("1,2\n1,", "line 2: expected 2 columns, found 1"),
            ("1,2\n,\n1,2", "line 2: expected 2 columns, found 0"),
            ("2;2\n1,234;2", "line 2: \"1,234\" may be 1234 or 1.234"),
            ("1.234\t2", "may be 1.234 or 1234"),
            ("\"1,234\",2", "may be 1234 or 1.234"),
            ("2,5;2.5", "line 1: column 2"),
            ("1 23;2", "line 1: column 1"),
            ("Time,a\n7,2\n7,2", "column 1 looks like times"),
            ("a,n\n2,1\n2,2", "column 2 looks like times"),
            (&["1"; TRACE_MEMBERS_MAX + 1].join(","), "line 1 has 10 columns, and the most is 9"),
            ("a,b\n", "no line consists of numbers"),
        ] {
            let refusal = read(text).unwrap_err();
            assert!(refusal.contains(named), "{text}: {refusal}");
        }
    }

    #[test]
    fn oversized_trace_of_syncs_is_refused() {
        let file = tempfile::NamedTempFile::new().unwrap();
        file.as_file().set_len(SYNC_TRACE_BYTES_MAX + 1).unwrap();
        assert!(replay(file.path()).unwrap_err().to_string().contains("larger than"));
    }
}
