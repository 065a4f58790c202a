//! The main figures as SVG: a row for each load, a column for each figure, a bar for each server and a line over its spread.

use std::fmt;

use crate::report::{Comparison, Figure, Spread, digits};

const FIGURES: [Figure; 4] = [Figure::Cpu, Figure::Rate, Figure::P99, Figure::Memory];
const COLOURS: [&str; 4] = ["#a0a0a0", "#0072b2", "#e69f00", "#009e73"];
/// In pixels, as all that follow.
const LABEL_WIDTH: usize = 320;
const COLUMN_WIDTH: usize = 170;
const BAR_WIDTH: f64 = 110.0;
const LINE_HEIGHT: usize = 13;
const HEAD_HEIGHT: usize = 50;

/// Shown as a whole file.
#[derive(Debug)]
pub(crate) struct Plot<'a> {
    pub(crate) names: &'a [&'a str],
    pub(crate) comparisons: &'a [Comparison],
}

impl fmt::Display for Plot<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let columns = || (LABEL_WIDTH..).step_by(COLUMN_WIDTH);
        let has_bars = |row: &&Comparison| {
            row.runs.iter().flatten().any(|run| run.contains_key(&Figure::Memory))
        };
        let (rows, row_height) =
            (self.comparisons.iter().filter(has_bars), (self.names.len() + 1) * LINE_HEIGHT);
        let width = LABEL_WIDTH + FIGURES.len() * COLUMN_WIDTH;
        let height = HEAD_HEIGHT + rows.clone().count() * row_height;
        writeln!(
            f,
            r#"<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {width} {height}" font-family="sans-serif" font-size="11">"#
        )?;
        writeln!(f, r#"<rect width="100%" height="100%" fill="white"/>"#)?;
        for ((x, name), colour) in columns().zip(self.names).zip(COLOURS.iter().cycle()) {
            let name = name.replace('&', "&amp;").replace('<', "&lt;");
            writeln!(
                f,
                r#"<text x="{x}" y="16"><tspan fill="{colour}">&#9632;</tspan> {name}</text>"#
            )?;
        }
        for (x, figure) in columns().zip(FIGURES) {
            writeln!(f, r#"<text x="{x}" y="38" font-weight="bold">{}</text>"#, figure.label())?;
        }
        for (y, row) in (HEAD_HEIGHT..).step_by(row_height).zip(rows) {
            writeln!(f, r#"<text x="8" y="{y}" dy="10">{}</text>"#, row.load)?;
            columns().zip(FIGURES).try_for_each(|(x, figure)| bars(f, (x, y), row, figure))?;
        }
        writeln!(f, "</svg>")
    }
}

/// From zero, on a scale of their own.
fn bars(
    f: &mut fmt::Formatter<'_>,
    (x, top): (usize, usize),
    row: &Comparison,
    figure: Figure,
) -> fmt::Result {
    let spreads: Vec<_> = row.runs.iter().filter_map(|runs| Spread::of(runs, figure)).collect();
    let scale = BAR_WIDTH / spreads.iter().map(|it| it.most).fold(f64::EPSILON, f64::max);
    for ((y, spread), colour) in
        (top..).step_by(LINE_HEIGHT).zip(spreads).zip(COLOURS.iter().cycle())
    {
        let [least, median, most] = [spread.least, spread.median, spread.most].map(|it| it * scale);
        write!(
            f,
            r#"<g transform="translate({x} {y})"><rect width="{median:.1}" height="11" fill="{colour}"/>"#
        )?;
        write!(f, r#"<path d="M{least:.1} 5.5H{most:.1}" stroke="black"/>"#)?;
        writeln!(f, r#"<text x="{most:.1}" dx="4" y="10">{}</text></g>"#, digits(spread.median))?;
    }
    Ok(())
}
