//! `forecast show` and `forecast backtest`. The back-test trains the LSTM here, so that no member
//! has to.

use std::{
    fs::File,
    io::Read,
    path::{Path, PathBuf},
};

use anyhow::{Context, anyhow, ensure};
use clap::Subcommand;
use quorate_advice::tune::{BAND_DAYS, Backtest, BandPoint, HOURS_LEAST};
use quorate_advice::{FamilyReport, ReportTable};
use quorate_cli_common::CliError;
use quorate_ctl::{client::session::Session, print::Shown};

use super::advice::{self, AdviceVerb, command_at, render};

const FAMILY: &str = "forecast";
/// The largest file of hourly values, in bytes.
const TRACE_BYTES_MAX: u64 = 1 << 20;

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
    let origins = tests.first().map(Backtest::origins).unwrap_or_default();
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
    let mut bytes = Vec::new();
    File::open(path)?.take(TRACE_BYTES_MAX + 1).read_to_end(&mut bytes)?;
    ensure!(bytes.len() as u64 <= TRACE_BYTES_MAX, "it is larger than {TRACE_BYTES_MAX} bytes");
    parse(quorate_text::decode(&bytes)?.lines())
}

fn parse<'a>(values: impl Iterator<Item = &'a str>) -> anyhow::Result<Vec<f64>> {
    let load = |(text, nth): (&str, u64)| {
        let load = text.trim().parse().ok().filter(|load| (0.0..=1e15).contains(load));
        load.with_context(|| format!("line {nth} is not a number from 0 to 1e15"))
    };
    values.zip(1..).filter(|(text, _)| !text.trim().is_empty()).map(load).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bad_or_oversized_trace_is_refused() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let large = "1\n".repeat(600_000);
        for (text, named) in [("1\nNaN", "line 2"), ("-1", "line 1"), (&large, "larger than")] {
            std::fs::write(&file, text).unwrap();
            assert!(read(file.path()).unwrap_err().to_string().contains(named));
        }
    }
}
