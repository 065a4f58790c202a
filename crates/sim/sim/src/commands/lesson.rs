//! `quorate-sim lesson`: plays a short scene with real cores, and draws it.

use std::path::Path;
use std::process::ExitCode;

use quorate_sim::{chart::figure, core::play_lesson};

use super::output::write_out;

/// The subcommand.
pub(crate) fn run(arguments: &[String]) -> Result<ExitCode, String> {
    let [lesson, chart] = arguments else { return Err("usage: lesson FILE CHART.svg".to_owned()) };
    let text = std::fs::read_to_string(lesson).map_err(|why| format!("{lesson}: {why}"))?;
    let trace = play_lesson(&text).map_err(|why| format!("{lesson}: {why}"))?;
    write_out(Path::new(chart), figure(&trace))?;
    Ok(ExitCode::SUCCESS)
}
