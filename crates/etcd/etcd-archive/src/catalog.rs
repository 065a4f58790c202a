//! The restorable ranges and the gaps of a history, from the names of its objects.

use quorate_archive_target::{Target, list_all};

use crate::{
    Error,
    names::{self, BaseName, SegmentName},
};

/// The names of a target's histories, oldest first.
pub fn histories(target: &dyn Target) -> Result<Vec<String>, Error> {
    listed(target, names::HISTORIES, "", |name| names::cluster_of(name).map(|_| name.to_owned()))
}

/// The bases and segments of one history, each by ascending index.
#[derive(Clone, Debug)]
pub struct Catalog {
    pub(crate) history: String,
    pub(crate) bases: Vec<BaseName>,
    pub(crate) segments: Vec<SegmentName>,
}

/// One end of a [`Stretch`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Point {
    /// The log index.
    pub index: u64,
    /// The revision at that index.
    pub revision: i64,
    /// Unix milliseconds.
    pub time_ms: u64,
}

/// A part of a history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stretch {
    /// True for a range, which includes its ends. A gap is what lies between two ranges, or after
    /// the last one.
    pub is_restorable: bool,
    /// Where it begins.
    pub from: Point,
    /// Where it ends.
    pub to: Point,
}

/// Log indexes that segments cover without a hole.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Span {
    pub(crate) after: u64,
    pub(crate) end: Point,
}

impl Catalog {
    /// Lists a history.
    pub fn read(target: &dyn Target, history: &str) -> Result<Self, Error> {
        let bases = listed(target, &names::bases(history), "", BaseName::parse)?;
        let segments = listed(target, &names::changes(history), "", SegmentName::parse)?;
        Ok(Self { history: history.to_owned(), bases, segments })
    }

    /// Lists a history, without the segments before its newest base unless there are no others.
    pub(crate) fn read_end(target: &dyn Target, history: &str) -> Result<Self, Error> {
        let bases = listed(target, &names::bases(history), "", BaseName::parse)?;
        let after = bases.last().map_or_else(String::new, |base| format!("{:020}", base.index));
        let mut segments = listed(target, &names::changes(history), &after, SegmentName::parse)?;
        if segments.is_empty() && !after.is_empty() {
            segments = listed(target, &names::changes(history), "", SegmentName::parse)?;
        }
        Ok(Self { history: history.to_owned(), bases, segments })
    }

    /// The history's name.
    pub fn history(&self) -> &str {
        &self.history
    }

    /// The ranges and the gaps, oldest first. It is empty until a base is complete.
    pub fn stretches(&self) -> Vec<Stretch> {
        let (spans, mut stretches) = (self.spans(), Vec::<Stretch>::new());
        for base in &self.bases {
            let from = Point { index: base.index, revision: base.revision, time_ms: base.time_ms };
            let span = spans.iter().find(|it| (it.after..=it.end.index).contains(&base.index));
            let end = span.map_or(from, |span| span.end);
            let to = Point { time_ms: end.time_ms.max(from.time_ms), ..end };
            if let Some(range) = stretches.last_mut().filter(|range| range.to.index >= base.index) {
                range.to.time_ms = range.to.time_ms.max(to.time_ms);
                continue;
            }
            let gap = |range: &Stretch| Stretch { is_restorable: false, from: range.to, to: from };
            stretches.extend(stretches.last().map(gap));
            stretches.push(Stretch { is_restorable: true, from, to });
        }
        if let Some((range, span)) = stretches.last().zip(spans.last())
            && span.end.index > range.to.index
        {
            stretches.push(Stretch { is_restorable: false, from: range.to, to: span.end });
        }
        stretches
    }

    pub(crate) fn spans(&self) -> Vec<Span> {
        let mut spans: Vec<Span> = Vec::new();
        for segment in &self.segments {
            let (mut after, mut time_ms) = (segment.after, segment.until_ms);
            while let Some(joined) = spans.pop_if(|span| span.end.index >= after) {
                (after, time_ms) = (after.min(joined.after), time_ms.max(joined.end.time_ms));
            }
            let end = Point { index: segment.last, revision: segment.revision, time_ms };
            spans.push(Span { after, end });
        }
        spans
    }

    /// The segments that lead on from `index`, up to the first hole.
    pub(crate) fn chain(&self, mut index: u64) -> impl Iterator<Item = SegmentName> {
        self.segments.iter().copied().filter(move |segment| {
            let continues = (segment.after..segment.last).contains(&index);
            index = if continues { segment.last } else { index };
            continues
        })
    }
}

/// The names in `folder` after `after` that `parse` knows.
pub(crate) fn listed<T: Ord>(
    target: &dyn Target,
    folder: &str,
    after: &str,
    parse: impl Fn(&str) -> Option<T>,
) -> Result<Vec<T>, Error> {
    let after = if after.is_empty() { String::new() } else { format!("{folder}{after}") };
    let names = list_all(target, folder, &after)?;
    let mut known: Vec<T> = names.iter().filter_map(|it| parse(it.strip_prefix(folder)?)).collect();
    known.sort_unstable();
    Ok(known)
}
