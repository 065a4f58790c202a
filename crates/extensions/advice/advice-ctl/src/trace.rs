//! Reads a trace, which is a table of numbers, as spreadsheets and dashboards save it.
//!
//! Commas, semicolons or tabs separate the cells, which may be quoted. Titles and a header above
//! the numbers are skipped, as are the blank lines and empty cells around the table. A file has one
//! decimal mark, a point or a comma: the one with which all of its cells are numbers.
//!
//! It never guesses. It refuses a file that is valid with both marks but differs, an empty cell
//! within the table, and a column of times, since only the order of the rows counts. A file in the
//! documented form, with points and commas, is read as such, with a warning if it is in doubt.

use std::{fs::File, io::Read, path::Path, slice::Chunks};

use anyhow::{Context, Result, anyhow, bail, ensure};
use quorate_cli_common::output;

/// What exports write for a missing value. A line with one of them is no header.
const GAPS: [&str; 9] = ["-", "na", "n/a", "nan", "inf", "infinity", "none", "null", "undefined"];
/// The headers of a column of times.
const TIMES: [&str; 7] = ["time", "timestamp", "date", "datetime", "second", "seconds", "hour"];
/// The marks between thousands that are no decimal mark anywhere.
const THOUSANDS: [char; 5] = [' ', '\u{a0}', '\u{202f}', '\'', '\u{2019}'];
/// The characters of a cell that an error quotes.
const SHOWN_CHARS: usize = 24;

/// What a command takes as a trace.
#[derive(Debug)]
pub(crate) struct TraceForm {
    pub(crate) bytes_max: u64,
    pub(crate) columns_max: usize,
    pub(crate) value_max: f64,
    /// Whether a cell may be `-`.
    pub(crate) has_gaps: bool,
    /// Ends every error about a line.
    pub(crate) remedy: &'static str,
}

/// At least one column of values, with `None` for `-`.
#[derive(Debug)]
pub(crate) struct Trace {
    columns: usize,
    values: Vec<Option<f64>>,
    /// The places that a spreadsheet may have meant otherwise.
    pub(crate) doubts: Vec<String>,
}

impl Trace {
    pub(crate) fn read(path: &Path, form: &TraceForm) -> Result<Self> {
        let mut bytes = Vec::new();
        File::open(path)?.take(form.bytes_max + 1).read_to_end(&mut bytes)?;
        ensure!(
            bytes.len() as u64 <= form.bytes_max,
            "it is larger than {} bytes: split it, and give each part",
            form.bytes_max
        );
        let text = quorate_text::decode(&bytes)?;
        let table = Table::of(&text);
        let trace = table.trace(form).map_err(|why| anyhow!("{why}: {}", form.remedy))?;
        if table.header.is_some() {
            let first = table.first_line;
            output::complain(format_args!("note: the text above line {first} is skipped"));
        }
        for doubt in &trace.doubts {
            output::complain(format_args!("warning: {doubt}"));
        }
        Ok(trace)
    }

    pub(crate) fn rows(&self) -> Chunks<'_, Option<f64>> {
        self.values.chunks(self.columns)
    }

    fn rises(&self, column: usize) -> bool {
        self.rows().map(|row| row.get(column)).is_sorted_by(|one, next| one < next)
    }
}

/// The text of a trace, parted into its header and its rows.
struct Table<'t> {
    /// The last line of text above the rows.
    header: Option<&'t str>,
    /// The lines from the first row to the last.
    body: &'t str,
    first_line: usize,
    separator: char,
}

impl<'t> Table<'t> {
    fn of(text: &'t str) -> Self {
        let mut table = Self { header: None, body: text, first_line: 1, separator: ',' };
        for line in text.split_inclusive('\n') {
            table.separator = separator_of(line);
            if !is_empty(line) {
                if !is_text(line, table.separator) {
                    break;
                }
                table.header = Some(line);
            }
            table.body = table.body.strip_prefix(line).unwrap_or_default();
            table.first_line += 1;
        }
        let below = table.body.split_inclusive('\n').rev().take_while(|line| is_empty(line));
        let end = table.body.len() - below.map(str::len).sum::<usize>();
        table.body = table.body.get(..end).unwrap_or_default();
        table
    }

    /// Each row with the number of its line.
    fn lines(&self) -> impl Iterator<Item = (&'t str, usize)> {
        self.body.lines().zip(self.first_line..).filter(|(line, _)| !line.trim().is_empty())
    }

    fn trace(&self, form: &TraceForm) -> Result<Trace> {
        let (first, _) = self.lines().next().context("no line consists of numbers")?;
        let margin = cells(first, self.separator).take_while(|cell| cell.is_empty()).count();
        let columns = self.width(first) - margin;
        if columns > form.columns_max {
            let doubt =
                if columns == 2 && self.separator == ',' { " or a decimal comma" } else { "" };
            let line = self.first_line;
            bail!("line {line} has {columns} columns{doubt}, and the most is {}", form.columns_max);
        }
        let mut doubts = Vec::new();
        // A spreadsheet saves an empty cell of a single column as a blank line.
        let mut all = self.body.lines().zip(self.first_line..);
        if let Some((_, nth)) = all.find(|(line, _)| columns == 1 && line.trim().is_empty()) {
            doubts.push(format!(
                "line {nth} is empty, and is skipped; if a value is missing there, fill it in"
            ));
        }
        let mark = self.decimal_mark(columns, &mut doubts)?;
        let mut trace = Trace { columns, values: Vec::new(), doubts };
        for (line, nth) in self.lines() {
            let found = self.width(line).saturating_sub(margin);
            ensure!(found == columns, "line {nth}: expected {columns} columns, found {found}");
            for (cell, column) in cells(line, self.separator).zip(1..=margin + columns) {
                let place = || format!("line {nth}: column {column}");
                if column <= margin {
                    ensure!(cell.is_empty(), "{} is empty in the first row, but not here", place());
                } else if cell == "-" && form.has_gaps {
                    trace.values.push(None);
                } else {
                    let most = form.value_max;
                    let value = number(cell, mark).filter(|it| (0.0..=most).contains(it));
                    ensure!(
                        value.is_some(),
                        "{} is not a number from 0 to {most:e}, but {:?}",
                        place(),
                        shown(cell)
                    );
                    trace.values.push(value);
                }
            }
        }
        if let Some(header) = self.header.filter(|_| columns > 1) {
            let mut names = cells(header, self.separator).skip(margin);
            for column in 0..columns {
                let is_time = names.next().is_some_and(|name| is_one_of(name, &TIMES));
                let nth = margin + column + 1;
                ensure!(
                    !is_time && !trace.rises(column),
                    "column {nth} looks like times or numbers of rows; delete it, or else the header"
                );
            }
        }
        Ok(trace)
    }

    /// The number of cells up to the last that is not empty.
    fn width(&self, line: &str) -> usize {
        let filled = cells(line, self.separator).zip(1..).filter(|(cell, _)| !cell.is_empty());
        filled.last().map_or(0, |(_, column)| column)
    }

    /// The first cell that is a number with only one of the marks decides.
    fn decimal_mark(&self, columns: usize, doubts: &mut Vec<String>) -> Result<char> {
        let all = || {
            let of = |(line, nth)| cells(line, self.separator).map(move |cell| (cell, nth));
            self.lines().flat_map(of)
        };
        // The documented form has points, and so has every export with commas between its cells.
        // A single column has no such comma: there `950` beside `2.060` may show thousands.
        let is_plain = |(cell, _): (&str, _)| (1..=3).contains(&cell.len()) && !cell.contains('.');
        let may_group = columns == 1 && all().any(is_plain);
        let is_documented = self.separator == ',' && !all().any(|(cell, _)| cell.contains(','));
        if is_documented && !may_group {
            return Ok('.');
        }
        let mut ambiguous = None;
        for (cell, nth) in all().filter(|(cell, _)| cell.contains(['.', ','])) {
            match (number(cell, '.'), number(cell, ',')) {
                (Some(_), None) => return Ok('.'),
                (None, Some(_)) => return Ok(','),
                (Some(one), Some(other)) => ambiguous = ambiguous.or(Some((cell, nth, one, other))),
                (None, None) => {}
            }
        }
        let Some((cell, nth, one, other)) = ambiguous else { return Ok('.') };
        if is_documented {
            doubts.push(format!(
                "line {nth}: {cell:?} is read as {one}; if it means {other}, save the numbers \
                 without a mark between thousands"
            ));
            return Ok('.');
        }
        bail!(
            "line {nth}: {cell:?} may be {one} or {other}; save the numbers without a mark between \
             thousands, and not with three decimals"
        )
    }
}

/// A comma comes last, since it may be a decimal mark. A tab beside a comma is only a space.
fn separator_of(line: &str) -> char {
    if line.contains(';') {
        ';'
    } else if line.split(',').any(|part| part.trim().contains('\t')) {
        '\t'
    } else {
        ','
    }
}

/// The cells of a line, without their quotes and the spaces around them.
fn cells(line: &str, separator: char) -> impl Iterator<Item = &str> {
    let mut is_quoted = false;
    let parts = line.split(move |character| {
        is_quoted ^= character == '"';
        character == separator && !is_quoted
    });
    parts.map(str::trim).map(|cell| {
        cell.strip_prefix('"').and_then(|it| it.strip_suffix('"')).unwrap_or(cell).trim()
    })
}

fn is_empty(line: &str) -> bool {
    line.chars().all(|it| it.is_whitespace() || matches!(it, ',' | ';' | '"'))
}

/// Whether a line is a comment, a title or a header, and cannot be a damaged row.
fn is_text(line: &str, separator: char) -> bool {
    let is_value = |cell: &str| {
        // A spreadsheet's errors, such as `#DIV/0!`, begin with `#`.
        cell.starts_with(|it: char| it.is_numeric() || matches!(it, '+' | '-' | '.' | '#'))
            || is_one_of(cell, &GAPS)
    };
    line.starts_with("# ") || !cells(line, separator).any(is_value)
}

fn is_one_of(cell: &str, words: &[&str]) -> bool {
    words.iter().any(|word| cell.eq_ignore_ascii_case(word))
}

/// The value of a cell if `mark` is the decimal mark. The other one may then part thousands.
fn number(cell: &str, mark: char) -> Option<f64> {
    let other = if mark == '.' { ',' } else { '.' };
    let (whole, rest) = cell.split_at(cell.find([mark, 'e', 'E']).unwrap_or(cell.len()));
    let mut groups = whole.split(|it| it == other || THOUSANDS.contains(&it));
    let mut plain = groups.next()?.to_owned();
    let may_lead = (1..=3).contains(&plain.len()) && !plain.starts_with('0');
    for group in groups {
        if !may_lead || group.len() != 3 {
            return None;
        }
        plain += group;
    }
    if rest.contains(other) {
        return None;
    }
    (plain + &rest.replace(mark, ".")).parse().ok()
}

fn shown(cell: &str) -> String {
    cell.chars().take(SHOWN_CHARS).collect()
}
