//! etcdctl's tables. One that is too wide for the screen is split into several, without loss.

use anstyle::Style;
use quorate_cli_common::terminal::{BAD, GOOD, Screen, paint, wrap};
use unicode_width::UnicodeWidthStr;

/// The width that a column needs besides its text: a rule and two spaces.
const FRAME_COLUMNS: usize = 3;

/// A table with centred headers and right-aligned cells.
#[derive(Debug)]
pub struct Table {
    columns: Vec<Column>,
    rows: Vec<Vec<String>>,
}

#[derive(Clone, Copy, Debug)]
struct Column {
    at: usize,
    title: &'static str,
    width: usize,
}

impl Table {
    /// A table with these headers and rows.
    pub fn new(head: &[&'static str], rows: impl IntoIterator<Item = Vec<String>>) -> Self {
        Self::of_rows(head, rows.into_iter().collect())
    }

    fn of_rows(head: &[&'static str], rows: Vec<Vec<String>>) -> Self {
        let column = |(at, &title): (usize, &&'static str)| {
            let widths = rows.iter().filter_map(|row| row.get(at)).map(|cell| cell.width());
            Column { at, title, width: widths.fold(title.width(), usize::max) }
        };
        Self { columns: head.iter().enumerate().map(column).collect(), rows }
    }

    /// The headers and each row as one line, aligned left and without rules.
    pub fn plain(&self) -> Vec<String> {
        let line = |cells: &mut dyn Iterator<Item = &str>| {
            let pad = |(cell, column): (&str, &Column)| {
                [cell, &" ".repeat(column.width.saturating_sub(cell.width()) + 2)].concat()
            };
            cells.zip(&self.columns).map(pad).collect::<String>().trim_end().to_owned()
        };
        let head = line(&mut self.columns.iter().map(|it| it.title));
        let rows = self.rows.iter().map(|row| line(&mut row.iter().map(String::as_str)));
        std::iter::once(head).chain(rows).collect()
    }

    /// Renders the table. Without a screen, its width is unlimited.
    pub(super) fn draw(&self, screen: Option<Screen>) -> String {
        let parts = self.split(screen.map_or(usize::MAX, |screen| screen.columns));
        parts.iter().flat_map(|part| self.lines(part, screen)).collect::<Vec<_>>().join("\n")
    }

    /// Splits the columns into tables of at most `width`. Each repeats the first column, which
    /// identifies the row.
    fn split(&self, width: usize) -> Vec<Vec<Column>> {
        let needs =
            |part: &[Column]| part.iter().map(|it| it.width + FRAME_COLUMNS).sum::<usize>() + 1;
        let Some((first, rest)) =
            self.columns.split_first().filter(|_| needs(&self.columns) > width)
        else {
            return vec![self.columns.clone()];
        };
        let cut = |column: &Column, width: usize| Column {
            width: column.width.min(width.max(2)),
            ..*column
        };
        let room = width.saturating_sub(2 * FRAME_COLUMNS + 1);
        let first = cut(first, room / 2);
        let mut parts: Vec<Vec<Column>> = Vec::new();
        for column in rest.iter().map(|column| cut(column, room.saturating_sub(first.width))) {
            match parts.last_mut() {
                Some(part) if needs(part) + column.width + FRAME_COLUMNS <= width => {
                    part.push(column);
                }
                Some(_) | None => parts.push(vec![first, column]),
            }
        }
        if parts.is_empty() { vec![vec![first]] } else { parts }
    }

    fn lines(&self, part: &[Column], screen: Option<Screen>) -> Vec<String> {
        let bars: Vec<String> = part.iter().map(|column| "─".repeat(column.width + 2)).collect();
        let mut lines = vec![format!("┌{}┐", bars.join("┬"))];
        lines.extend(row_lines(part, None, screen));
        if !self.rows.is_empty() {
            lines.push(format!("├{}┤", bars.join("┼")));
        }
        lines.extend(self.rows.iter().flat_map(|row| row_lines(part, Some(row), screen)));
        lines.push(format!("└{}┘", bars.join("┴")));
        lines
    }
}

/// Renders a row, or the headers if `row` is `None`. It is as tall as its tallest cell.
fn row_lines(part: &[Column], row: Option<&[String]>, screen: Option<Screen>) -> Vec<String> {
    let text =
        |column: &Column| row.map_or(column.title, |row| row.get(column.at).map_or("", |it| it));
    let cells: Vec<_> =
        part.iter().map(|column| (column, wrap(text(column), column.width))).collect();
    let line = |nth: usize| {
        let padded = cells.iter().map(|(column, pieces)| {
            let piece = pieces.get(nth).map_or("", String::as_str);
            let space = column.width.saturating_sub(piece.width());
            let (left, style) = match row {
                None => (space / 2, Style::new().bold()),
                Some(_) => (space, style(column.title, piece)),
            };
            [" ".repeat(left), paint(screen, style, piece), " ".repeat(space - left)].concat()
        });
        format!("│ {} │", padded.collect::<Vec<_>>().join(" │ "))
    };
    (0..cells.iter().map(|(_, pieces)| pieces.len()).max().unwrap_or(0)).map(line).collect()
}

/// Highlights the leader, health and errors.
fn style(title: &str, cell: &str) -> Style {
    match (title, cell) {
        ("HEALTH" | "IS LEADER", "true") => GOOD,
        ("HEALTH" | "CONNECTED", "false") | ("STATUS", "unstarted") | ("ERROR" | "ERRORS", _) => {
            BAD
        }
        _ => Style::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_table_fits_every_width_and_loses_nothing() {
        let row = ["http://10.0.0.1:2379".into(), "false".into(), "xx 東京 ".repeat(20)];
        let table = Table::new(&["ENDPOINT", "HEALTH", "ERROR"], [row.into()]);
        for columns in 11..220 {
            let drawn = table.draw(Some(Screen { columns, has_colour: false }));
            assert!(drawn.lines().all(|line| line.width() <= columns), "{columns}:\n{drawn}");
            assert_eq!(drawn.matches(['x', '東', '京']).count(), 80, "{drawn}");
        }
        let coloured = table.draw(Some(Screen { columns: 80, has_colour: true }));
        assert!(coloured.contains(&format!("{BAD}false")) && !table.draw(None).contains('\x1b'));
    }
}
