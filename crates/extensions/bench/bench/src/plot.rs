//! The main figures as SVG: a row for each load, a column for each figure, a bar for each server
//! and a line over its spread.

use std::fmt;

use crate::report::{Comparison, Figure, Spread, digits};

const FIGURES: [Figure; 8] = [
    Figure::Cpu,
    Figure::Rate,
    Figure::P50,
    Figure::P99,
    Figure::Memory,
    Figure::Took,
    Figure::Watcher,
    Figure::Stored,
];
const COLOURS: [&str; 4] = ["#a0a0a0", "#0072b2", "#e69f00", "#009e73"];
/// This and the following sizes are in pixels.
const LABEL_WIDTH: usize = 320;
const COLUMN_WIDTH: usize = 170;
const BAR_WIDTH: f64 = 110.0;
const LINE_HEIGHT: usize = 13;
const HEAD_HEIGHT: usize = 50;

/// A plot, which is displayed as a complete SVG file.
#[derive(Debug)]
pub(crate) struct Plot<'a> {
    pub(crate) names: &'a [&'a str],
    pub(crate) comparisons: &'a [Comparison],
}

impl fmt::Display for Plot<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let columns = || (LABEL_WIDTH..).step_by(COLUMN_WIDTH);
        let rows = self.comparisons;
        let row_height = (self.names.len() + 1) * LINE_HEIGHT;
        let runs = || rows.iter().flat_map(|row| row.runs.iter().flatten());
        let figures =
            FIGURES.into_iter().filter(|figure| runs().any(|run| run.contains_key(figure)));
        let width = LABEL_WIDTH + figures.clone().count().max(self.names.len()) * COLUMN_WIDTH;
        let height = HEAD_HEIGHT + rows.len() * row_height;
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
        for (x, figure) in columns().zip(figures.clone()) {
            writeln!(f, r#"<text x="{x}" y="38" font-weight="bold">{}</text>"#, figure.label())?;
        }
        for (y, row) in (HEAD_HEIGHT..).step_by(row_height).zip(rows) {
            writeln!(f, r#"<text x="8" y="{y}" dy="10">{}</text>"#, row.load)?;
            for (x, figure) in columns().zip(figures.clone()) {
                let series =
                    rows.iter().filter(|it| it.series == row.series).flat_map(|it| &it.runs);
                let most = series
                    .flatten()
                    .filter_map(|run| run.get(&figure).copied())
                    .fold(f64::EPSILON, f64::max);
                bars(f, x, y, row, figure, BAR_WIDTH / most)?;
            }
        }
        writeln!(f, "</svg>")
    }
}

/// Draws bars from zero, with `scale` pixels per unit. The loads of one series share the scale, so
/// that growth is visible.
fn bars(
    f: &mut fmt::Formatter<'_>,
    x: usize,
    top: usize,
    row: &Comparison,
    figure: Figure,
    scale: f64,
) -> fmt::Result {
    let spreads = row.runs.iter().map(|runs| Spread::of(runs, figure));
    for ((y, spread), colour) in
        (top..).step_by(LINE_HEIGHT).zip(spreads).zip(COLOURS.iter().cycle())
    {
        let Some(spread) = spread else { continue };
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
