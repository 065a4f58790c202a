//! Lists the marks of [`quorate_probe::rare!`] that this process never reached.
//!
//! A mark that never runs cannot register itself without `unsafe`. So the marks are read from the
//! checkout that the simulator was built in.

use std::{
    fmt, fs, io,
    path::{Path, PathBuf},
};

const CRATES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../..");

/// One mark in the source.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Mark {
    file: PathBuf,
    line: usize,
    name: String,
}

impl fmt::Display for Mark {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "crates/{}:{}: {}", self.file.display(), self.line, self.name)
    }
}

/// The marks that were never reached. `paths` are the simulated folders or files, from `crates/`.
pub fn unreached(paths: &[&str]) -> io::Result<Vec<Mark>> {
    Ok(marks(paths)?.into_iter().filter(|mark| !quorate_probe::is_reached(&mark.name)).collect())
}

/// The report of a campaign: a line for each mark in `paths` that was never reached, and a count.
pub fn report(paths: &[&str]) -> String {
    if !quorate_probe::IS_ENABLED {
        return "rare branches are counted only with --features mutants".to_owned();
    }
    match marks(paths).and_then(|all| Ok((all.len(), unreached(paths)?))) {
        Ok((all, missed)) => {
            let mut lines: Vec<_> =
                missed.iter().map(|it| format!("never reached: {it}")).collect();
            lines.push(format!("reached {} of {all} rare branches", all - missed.len()));
            lines.join("\n")
        }
        Err(error) => format!("rare branches are not counted: read {paths:?} in {CRATES}: {error}"),
    }
}

fn marks(paths: &[&str]) -> io::Result<Vec<Mark>> {
    let mut marks = Vec::new();
    let mut pending: Vec<PathBuf> = paths.iter().map(PathBuf::from).collect();
    while let Some(path) = pending.pop() {
        let whole = Path::new(CRATES).join(&path);
        if fs::symlink_metadata(&whole)?.is_dir() {
            for entry in fs::read_dir(&whole)? {
                pending.push(path.join(entry?.file_name()));
            }
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            marks.extend(marks_of(&path, &fs::read_to_string(&whole)?));
        }
    }
    marks.sort();
    Ok(marks)
}

fn marks_of<'a>(file: &'a Path, text: &'a str) -> impl Iterator<Item = Mark> + 'a {
    text.match_indices("rare!(").filter_map(move |(at, call)| {
        let before = text.get(..at)?;
        // A comment or a string only mentions a mark.
        let head = before.rsplit('\n').next()?;
        if head.contains("//") || head.contains('"') {
            return None;
        }
        let (name, _) =
            text.get(at + call.len()..)?.trim_start().strip_prefix('"')?.split_once('"')?;
        Some(Mark { file: file.into(), line: before.split('\n').count(), name: name.into() })
    })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn wrapped_marks_are_found_and_comments_are_not() {
        let text = "rare!(\"a\");\n// rare!(\"b\")\n    rare!(\n\"c\",\nis_full);";
        let found: Vec<_> = marks_of(Path::new("x.rs"), text).map(|it| it.to_string()).collect();
        assert_eq!(found, ["crates/x.rs:1: a", "crates/x.rs:3: c"]);
    }

    #[test]
    fn mark_is_listed_until_it_is_reached() {
        assert_eq!(unreached(&["sim/sim-marks"]).unwrap().len(), 1);
        quorate_probe::rare!("the test of the report runs");
        assert_eq!(unreached(&["sim/sim-marks"]).unwrap(), []);
        assert!(unreached(&["sim/absent"]).is_err());
    }

    /// Otherwise one mark would hide that another is never reached.
    #[test]
    fn names_are_unique_in_the_workspace() {
        let mut seen = BTreeMap::new();
        for mark in marks(&[""]).unwrap() {
            assert_eq!(seen.insert(mark.name.clone(), mark.clone()), None, "{mark}");
        }
    }
}
