//! `archive list`: the ranges and gaps of each history.

use std::{fmt, sync::Arc};

use quorate_archive_target::Target;
use quorate_ctl::print::{Answer, Lines, Table};
use quorate_etcd_archive::{Catalog, Stretch};
use serde::Serialize;

use super::{
    regions::{self, RegionStretch},
    shown_time,
};

/// The histories, oldest first.
#[derive(Serialize)]
pub(super) struct Listing {
    histories: Vec<History>,
}

#[derive(Serialize)]
struct History {
    name: String,
    stretches: Vec<Row>,
    #[serde(skip_serializing_if = "Option::is_none")]
    regions: Option<Vec<RegionRow>>,
}

/// A range or a gap of the regions.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct RegionRow {
    kind: &'static str,
    from_time: String,
    to_time: String,
}

/// A range, or a gap, whose ends are those of the ranges around it.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Row {
    kind: &'static str,
    from_revision: i64,
    to_revision: i64,
    from_time: String,
    to_time: String,
}

impl Listing {
    pub(super) fn of(catalogs: &[Catalog]) -> Self {
        let row = |Stretch { is_restorable, from, to }| Row {
            kind: if is_restorable { "restorable" } else { "gap" },
            from_revision: from.revision,
            to_revision: to.revision,
            from_time: shown_time(from.time_ms),
            to_time: shown_time(to.time_ms),
        };
        let history = |catalog: &Catalog| History {
            name: catalog.history().to_owned(),
            stretches: catalog.stretches().into_iter().map(row).collect(),
            regions: None,
        };
        Self { histories: catalogs.iter().map(history).collect() }
    }

    pub(super) fn with_regions(mut self, target: &Arc<dyn Target>) -> anyhow::Result<Self> {
        let row = |(is_restorable, times): RegionStretch| RegionRow {
            kind: if is_restorable { "restorable" } else { "gap" },
            from_time: shown_time(*times.start()),
            to_time: shown_time(*times.end()),
        };
        for history in &mut self.histories {
            let stretches = regions::stretches(target, &history.name)?;
            history.regions = stretches.map(|all| all.into_iter().map(row).collect());
        }
        Ok(self)
    }

    fn rows(&self) -> impl Iterator<Item = (&String, &Row)> {
        self.histories.iter().flat_map(|it| it.stretches.iter().map(move |row| (&it.name, row)))
    }
}

impl fmt::Display for Listing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut separator = "";
        for History { name, stretches, regions } in &self.histories {
            write!(f, "{}history {name}", std::mem::replace(&mut separator, "\n"))?;
            if stretches.is_empty() {
                write!(f, "\n  nothing is restorable: its first full backup is not complete")?;
            }
            for Row { kind, from_revision, to_revision, from_time, to_time } in stretches {
                write!(f, "\n  {kind:10}  {from_time} to {to_time}")?;
                write!(f, "  revision {from_revision} to {to_revision}")?;
            }
            if regions.as_ref().is_some_and(Vec::is_empty) {
                write!(f, "\n  the regions are not restorable yet")?;
            }
            for RegionRow { kind, from_time, to_time } in regions.iter().flatten() {
                write!(f, "\n  {kind:10}  {from_time} to {to_time}  regions")?;
            }
        }
        Ok(())
    }
}

impl Answer for Listing {
    fn simple(&self, out: &mut Lines) {
        out.line(self);
    }

    fn fields(&self, out: &mut Lines) {
        for (history, row) in self.rows() {
            out.quoted("History", history.as_bytes());
            out.quoted("Kind", row.kind.as_bytes());
            out.field("FromRevision", row.from_revision);
            out.field("ToRevision", row.to_revision);
            out.quoted("FromTime", row.from_time.as_bytes());
            out.quoted("ToTime", row.to_time.as_bytes());
        }
    }

    fn json(&self) -> impl Serialize {
        self
    }

    fn table(&self) -> Option<Table> {
        let cells = |(history, row): (&String, &Row)| {
            let revisions = format!("{} to {}", row.from_revision, row.to_revision);
            let from = row.from_time.clone();
            let to = row.to_time.clone();
            vec![history.clone(), row.kind.to_owned(), from, to, revisions]
        };
        Some(Table::new(&["HISTORY", "KIND", "FROM", "TO", "REVISIONS"], self.rows().map(cells)))
    }
}
