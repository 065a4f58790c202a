//! `forecast show` and `forecast backtest`. The back-test trains the LSTM here, so that no member
//! has to.

use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow};
use clap::Subcommand;
use quorate_advice::tune::{BAND_DAYS, Backtest, BandPoint, HOURS_LEAST};
use quorate_advice::{FamilyReport, ReportTable};
use quorate_cli_common::CliError;
use quorate_ctl::{client::session::Session, print::Shown};

use super::{
    advice::{self, AdviceVerb, command_at, render},
    trace::{Trace, TraceForm},
};

const FAMILY: &str = "forecast";
/// The largest file of hourly values, in bytes.
const TRACE_BYTES_MAX: u64 = 1 << 20;
const LOADS: TraceForm = TraceForm {
    bytes_max: TRACE_BYTES_MAX,
    columns_max: 1,
    value_max: 1e15,
    has_gaps: false,
    remedy: "give each hour's load on a line of its own, with a decimal point, and without times",
};

/// `forecast`
#[derive(Debug, Subcommand)]
pub(crate) enum ForecastVerb {
    /// Show the leader's forecast of the next day, and its back-test
    Show,
    /// Back-test all models, including the LSTM, on the leader's history or on a file
    Backtest {
        /// File with the load of each hour, one number per line
        #[arg(long)]
        file: Option<PathBuf>,
        /// Make the members use the chosen model's forecast for the next 24 hours
        #[arg(long, conflicts_with = "file")]
        adopt: bool,
    },
}

/// Runs a verb of `forecast`.
pub(crate) async fn run(session: &Session, verb: ForecastVerb) -> Result<(), CliError> {
    let ForecastVerb::Backtest { file, adopt } = verb else {
        let status = AdviceVerb::Status { family: Some(FAMILY.into()), member: None };
        return advice::run(session, status).await;
    };
    let (series, next_hour) = if let Some(path) = file {
        (read(&path).with_context(|| format!("read {}", path.display()))?, String::new())
    } else {
        let history = command_at(session, None, FAMILY, vec!["history".into()]).await?;
        let figure = |name| history.evidence.iter().find(|it| it.0 == name).map_or("", |it| &it.1);
        (parse(figure("load").split(','))?, figure("next hour").to_owned())
    };
    let tests = quorate_advice::lstm::backtest_all(&series, BAND_DAYS);
    let origins = tests.first().map_or_default(Backtest::origins);
    let chosen = Backtest::choose(&tests, origins.clone()).ok_or_else(|| {
        anyhow!("a back-test needs {HOURS_LEAST} hours of load, and there are {}", series.len())
    })?;
    let numbers = |it: &BandPoint| [it.low, it.value, it.high].map(|it| format!("{it:.1}"));
    let mut state = format!("chosen: {}", chosen.name);
    if adopt {
        let all: Vec<String> = chosen.next.iter().flat_map(numbers).collect();
        command_at(session, None, FAMILY, vec!["adopt".into(), next_hour, all.join(",")]).await?;
        state += "; the members have adopted its forecast";
    }
    let row = |(nth, hour)| std::iter::once(format!("+{nth}")).chain(numbers(hour)).collect();
    let rows = chosen.next.iter().enumerate().map(row).collect();
    let next = ReportTable::new("The next day", &["hour", "5 %", "forecast", "95 %"], rows);
    let tables = vec![Backtest::table(&tests, &origins, chosen.name), next];
    let report = FamilyReport { state, tables, ..FamilyReport::default() };
    session.show(&Shown(render(&report), report))
}

fn read(path: &Path) -> anyhow::Result<Vec<f64>> {
    Ok(Trace::read(path, &LOADS)?.rows().flatten().flatten().copied().collect())
}

/// The loads in the leader's history.
fn parse<'a>(values: impl Iterator<Item = &'a str>) -> anyhow::Result<Vec<f64>> {
    let load = |text: &str| {
        let load = text.parse().ok().filter(|load| (0.0..=LOADS.value_max).contains(load));
        load.context("the leader's history has a load that is not a number from 0 to 1e15")
    };
    values.map(str::trim).filter(|text| !text.is_empty()).map(load).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn doubtful_trace_in_the_documented_form_is_read_with_a_warning() {
        let file = tempfile::NamedTempFile::new().unwrap();
        for (text, doubt) in [("950\n\n2.06", "line 2 is empty"), ("950\n2.060", "means 2060")] {
            std::fs::write(&file, text).unwrap();
            let trace = Trace::read(file.path(), &LOADS).unwrap();
            assert!(trace.rows().eq([[Some(950.0)], [Some(2.06)]]), "{trace:?}");
            assert!(trace.doubts.concat().contains(doubt), "{trace:?}");
        }
    }

    #[test]
    fn bad_or_oversized_trace_is_refused() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let large = "1\n".repeat(600_000);
        for (text, named) in [
            ("1\nNaN", "line 2"),
            ("1\n-", "line 2"),
            ("-1", "line 1"),
            ("950;\n2.060;", "may be 2.06 or 2060"),
            ("1,5\n2,5", "2 columns or a decimal comma"),
            (&large, "larger than"),
        ] {
            std::fs::write(&file, text).unwrap();
            assert!(read(file.path()).unwrap_err().to_string().contains(named));
        }
    }
}
