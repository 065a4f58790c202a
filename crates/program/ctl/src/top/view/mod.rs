//! Renders the view: stacked sections as wide as the window. Colour only repeats what the text
//! says.

mod tables;

use std::{
    cmp::Reverse,
    collections::BTreeMap,
    time::{Duration, Instant},
};

use quorate_cli_common::{go, terminal};
use quorate_duties::Severity;
use ratatui::{
    buffer::{Buffer, Cell},
    layout::{Constraint, Layout, Rect},
    style::{Color, Stylize},
    text::{Line, Span},
    widgets::{RenderDirection, Sparkline, Widget},
};

use super::cluster::{Cluster, Leadership, Sample};
use crate::print::units::latency;

/// The width of a plot's label.
const LABEL_COLUMNS: u16 = 32;

/// One line of the view.
enum Part {
    Text(Line<'static>),
    /// Values over time, the newest first.
    Plot(Line<'static>, Vec<u64>),
}

/// The part of the view that the terminal shows.
pub(super) struct Window {
    pub(super) first_line: usize,
    pub(super) has_colour: bool,
}

impl Window {
    pub(super) fn draw(&mut self, cluster: &Cluster, buffer: &mut Buffer) {
        let [body, foot] =
            Layout::vertical([Constraint::Fill(1), Constraint::Length(1)]).areas(buffer.area);
        let mut parts = present(cluster, body.width);
        parts.extend(history(cluster, body.width));
        parts.extend(section("Network", tables::network(cluster, body.width)));
        parts.extend(section("Events", events(cluster)));
        let hidden = parts.len().saturating_sub(body.height.into());
        self.first_line = self.first_line.min(hidden);
        render(parts.into_iter().skip(self.first_line), body, buffer);
        let more = format!("   ↑↓ scroll ({} more lines)", hidden - self.first_line);
        format!("q quit{}", if hidden > 0 { &more } else { "" }).dim().render(foot, buffer);
        if !self.has_colour {
            buffer.set_style(buffer.area, Color::Reset);
        }
    }
}

/// Renders the current state as plain text, without history.
pub(super) fn text(cluster: &Cluster, columns: u16) -> String {
    let mut parts = present(cluster, columns);
    parts.extend(section("Network", tables::network(cluster, columns)));
    let mut buffer =
        Buffer::empty(Rect::new(0, 0, columns, parts.len().try_into().unwrap_or(u16::MAX)));
    render(parts.into_iter(), buffer.area, &mut buffer);
    let line =
        |cells: &[Cell]| cells.iter().map(Cell::symbol).collect::<String>().trim_end().to_owned();
    buffer.content.chunks(columns.into()).map(line).collect::<Vec<_>>().join("\n")
}

fn render(parts: impl Iterator<Item = Part>, area: Rect, buffer: &mut Buffer) {
    for (part, row) in parts.zip(area.rows()) {
        match part {
            Part::Text(line) => line.render(row, buffer),
            Part::Plot(label, values) => {
                let [left, right] =
                    Layout::horizontal([Constraint::Length(LABEL_COLUMNS), Constraint::Fill(1)])
                        .areas(row);
                label.render(left, buffer);
                let plot =
                    Sparkline::default().data(values).direction(RenderDirection::RightToLeft);
                plot.cyan().render(right, buffer);
            }
        }
    }
}

fn present(cluster: &Cluster, columns: u16) -> Vec<Part> {
    let head = [leader(cluster), summary(cluster), Line::default()];
    let lines = head.into_iter().chain(tables::members(cluster, columns));
    lines.map(Part::Text).chain(section("Problems", problems(cluster, columns))).collect()
}

/// A titled section, or nothing if `lines` is empty.
fn section(title: &'static str, lines: Vec<Line<'static>>) -> impl Iterator<Item = Part> {
    let head = (!lines.is_empty()).then(|| [Line::default(), title.bold().into()]);
    head.into_iter().flatten().chain(lines).map(Part::Text)
}

fn leader(cluster: &Cluster) -> Line<'static> {
    match cluster.leadership {
        Some(Leadership { leader, term, seen_since }) => Line::from(vec![
            format!("{} leads term {term}", cluster.name(leader)).green().bold(),
            format!(", seen for {}", age(seen_since)).into(),
        ]),
        None if cluster.reports().next().is_none() => "NO MEMBER ANSWERS".red().bold().into(),
        None => "NO LEADER is known to the members that answer".red().bold().into(),
    }
}

fn summary(cluster: &Cluster) -> Line<'static> {
    let asked = cluster.members.iter().filter(|member| cluster.endpoint_of(member).is_some());
    let answering = asked.clone().filter_map(|member| cluster.report(member.id)).count();
    let revision = cluster.reports().map(|report| report.header.revision).max();
    let revision = revision.map_or_default(|it| format!(", revision {it}"));
    let asked = asked.count();
    let id = cluster.id.unwrap_or_default();
    format!("{answering} of {asked} answer{revision}, cluster {id:x}").into()
}

/// Endpoints that fail, the members' findings, and the other errors of their status.
fn problems(cluster: &Cluster, columns: u16) -> Vec<Line<'static>> {
    let mut found = BTreeMap::<_, Vec<_>>::new();
    let mut said = Vec::new();
    for report in cluster.reports() {
        let name = cluster.name(report.header.member_id);
        for it in report.findings.iter().filter(|it| it.severity > Severity::Note) {
            found.entry((Reverse(it.severity), &it.code, &it.what)).or_default().push(name.clone());
        }
        let is_new = |error: &&String| report.findings.iter().all(|it| it.what != **error);
        said.extend(report.status.errors.iter().filter(is_new).map(|it| format!("{name}: {it}")));
    }
    let found = found
        .into_iter()
        .map(|((_, code, what), names)| format!("{}: {what} [{code}]", names.join(", ")));
    let all = cluster.problems().map(str::to_owned).chain(found).chain(said);
    all.flat_map(|text| terminal::wrap(&text, columns.into()))
        .map(|line| line.red().into())
        .collect()
}

fn history(cluster: &Cluster, columns: u16) -> [Part; 5] {
    let shown = columns.saturating_sub(LABEL_COLUMNS).max(1).into();
    let plot = |name: &str, value: fn(&Sample) -> u64, written: fn(u64) -> String| {
        let values: Vec<u64> = cluster.samples.iter().take(shown).map(value).collect();
        let [now, most] =
            [values.first(), values.iter().max()].map(|it| written(*it.unwrap_or(&0)));
        let label = vec![format!("{name:<9} {now:>8}").into(), format!(" max {most}").dim()];
        Part::Plot(label.into(), values)
    };
    [
        Part::Text(Line::default()),
        plot("commits/s", |it| it.commits_per_second, |it| it.to_string()),
        plot("reads/s", |it| it.reads_per_second, |it| it.to_string()),
        plot("p99", |it| it.request_p99_us, |it| latency(Duration::from_micros(it))),
        Part::Text(elections(cluster, shown)),
    ]
}

/// Marks elections on the time axis of the plots.
fn elections(cluster: &Cluster, shown: usize) -> Line<'static> {
    let term = |age: usize| cluster.samples.get(age).map(|sample| sample.led_term);
    let mark = |age| match (term(age), term(age + 1)) {
        (None, _) => Span::raw(" "),
        (Some(None), _) => "x".red(),
        (Some(now), Some(before)) if now != before => "E".yellow().bold(),
        (Some(_), _) => "─".dim(),
    };
    let label = format!("{:1$}", "E election, x no leader", usize::from(LABEL_COLUMNS));
    std::iter::once(label.dim()).chain((0..shown).rev().map(mark)).collect()
}

fn events(cluster: &Cluster) -> Vec<Line<'static>> {
    cluster.events.iter().map(|(at, what)| format!("{:>7} ago  {what}", age(*at)).into()).collect()
}

fn age(since: Instant) -> String {
    go::duration(Duration::from_secs(since.elapsed().as_secs()))
}
