//! Checks that references between pages and code resolve: functions, etcd's rules and other pages.
//!
//! - `` `path/to/file.rs::function` `` in a page names a function of that file;
//!   `file.rs::Type::function` does, too.
//! - `etcd-semantics#name` anywhere cites the rule under that heading of `docs/etcd-semantics.md`.
//!   Each rule there has lines that name its source in etcd and a test of ours.
//! - Each row of `docs/limits.tsv` has all columns, says how its limit is shared, and ends with the
//!   name of a function that exists.
//! - A link to a file, and a page cited by its path, lead somewhere; [`links`] looks at anchors and
//!   at the contents of the book.

use std::{collections::BTreeSet, fs, path::Path};

use anyhow::{Context, Result, bail};

use crate::{
    links,
    source::{self, Source},
};

/// The page of etcd's rules.
const RULES: &str = "docs/etcd-semantics.md";

/// The table of all limits: tab-separated, with a header.
const LIMITS: &str = "docs/limits.tsv";

/// The values of the column `Shared` that name no other limit; `docs/limits.md` explains them.
const UNNAMED_SHARING: [&str; 7] =
    ["call", "step", "cache", "diagnostic", "admin", "internal", FIRST_COME];
/// A limit that one user can take from another.
const FIRST_COME: &str = "first come";
/// The number of such limits. It may only fall: a new limit is shared fairly.
const FIRST_COME_ROWS: usize = 11;

/// The prefix of a cited rule's name.
const CITATION: &str = "etcd-semantics#";

/// Checks every page and every citation.
pub(crate) fn check() -> Result<()> {
    let pages = source::pages()?;
    let sources = source::all()?;
    let rules = rules(&pages);
    let mut problems: Vec<String> = rules.iter().filter_map(Rule::problem).collect();
    let names: BTreeSet<&str> = rules.iter().map(|rule| rule.name).collect();
    // This file's tests cite rules that do not exist.
    for text in sources.iter().filter(|source| source.path != "xtask/src/pages.rs").chain(&pages) {
        problems.extend(unknown_rules(text, &names));
        problems.extend(absent_pages(text, &|path| source::root().join(path).exists()));
    }
    let read = |path: &str| fs::read_to_string(source::root().join(path)).ok();
    problems.extend(pages.iter().flat_map(|page| absent_functions(page, &read)));
    problems.extend(links::problems(&pages));
    let limits = read(LIMITS).with_context(|| format!("read {LIMITS}"))?;
    problems.extend(untested_limits(&limits, &sources));
    problems.extend(unshared_limits(&limits, FIRST_COME_ROWS));
    if problems.is_empty() { Ok(()) } else { bail!("{}", problems.join("\n")) }
}

/// A heading of the page of rules, with the lines below it.
struct Rule<'p> {
    name: &'p str,
    text: &'p str,
}

impl Rule<'_> {
    fn problem(&self) -> Option<String> {
        let has = |mark: &str| self.text.lines().any(|line| line.starts_with(mark));
        let missing = match (has("- etcd: "), has("- here: `")) {
            (false, _) => "its source in etcd",
            (_, false) => "a test of ours",
            (true, true) => return None,
        };
        Some(format!("{RULES}: {} does not name {missing}", self.name))
    }
}

fn rules(pages: &[Source]) -> Vec<Rule<'_>> {
    let page = pages.iter().find(|page| page.path == RULES);
    let sections = page.map_or("", |page| &page.text).split("\n### ").skip(1);
    sections
        .filter_map(|section| section.split_once('\n'))
        .map(|(name, text)| Rule { name, text })
        .collect()
}

fn unknown_rules(source: &Source, names: &BTreeSet<&str>) -> Vec<String> {
    let cited = |line: &'_ str| -> Vec<String> {
        let behind = line.split(CITATION).skip(1);
        behind
            .map(|rest| leading(rest, |c| c.is_ascii_alphanumeric() || c == '-').to_owned())
            .collect()
    };
    let lines = (1..).zip(source.text.lines());
    let cited =
        lines.flat_map(|(number, line)| cited(line).into_iter().map(move |name| (number, name)));
    cited
        .filter(|(_, name)| !names.contains(name.as_str()))
        .map(|(number, name)| format!("{}:{number}: {RULES} has no rule {name}", source.path))
        .collect()
}

/// Functions that a page names and that are not in their file; `read` gives the text of a file.
fn absent_functions(page: &Source, read: &dyn Fn(&str) -> Option<String>) -> Vec<String> {
    let quoted = page.text.split('`').skip(1).step_by(2);
    let named = quoted.filter_map(|quoted| Some((quoted, quoted.split_once(".rs::")?)));
    named
        .filter(|(_, (file, item))| {
            !read(&format!("{file}.rs")).is_some_and(|text| defines(&text, item))
        })
        .map(|(quoted, _)| format!("{}: there is no {quoted}", page.path))
        .collect()
}

/// Rows of the table of limits that lack a column, or whose last column names no function.
fn untested_limits(table: &str, sources: &[Source]) -> Vec<String> {
    let heads = sources.iter().flat_map(|source| source.text.split("fn ").skip(1));
    let functions: BTreeSet<_> = heads.map(|head| leading(head, |c| c != '(')).collect();
    let mut rows = table.lines();
    let Some(header) = rows.next().filter(|header| header.ends_with("\tTest")) else {
        return vec![format!("{LIMITS}:1: the last column of the header is not Test")];
    };
    let columns = header.split('\t').count();
    let problem = |(number, row): (usize, &str)| {
        let test = row.rsplit('\t').next().unwrap_or_default();
        if row.split('\t').count() != columns {
            Some(format!("{LIMITS}:{number}: expected {columns} tab-separated columns"))
        } else if test.is_empty() || !functions.contains(test) {
            Some(format!("{LIMITS}:{number}: there is no test {test:?}"))
        } else {
            None
        }
    };
    (2..).zip(rows).filter_map(problem).collect()
}

/// Rows of the table of limits that do not say how they are shared. Exactly `first_come_rows` may
/// say that they are not.
fn unshared_limits(table: &str, first_come_rows: usize) -> Vec<String> {
    let mut cells = table.lines().map(|row| row.rsplit('\t').nth(1).unwrap_or_default());
    if cells.next() != Some("Shared") {
        return vec![format!("{LIMITS}:1: the column before Test is not Shared")];
    }
    let cells: Vec<&str> = cells.collect();
    let named = cells.iter().filter_map(|cell| cell.split_once(": "));
    let shared: BTreeSet<&str> =
        named.filter(|(kind, _)| matches!(*kind, "turns" | "held")).map(|(_, name)| name).collect();
    let is_valid = |cell: &str| match cell.split_once(": ") {
        Some(("turns" | "held", name)) => !name.is_empty(),
        Some(("behind" | "connection", name)) => shared.contains(name),
        Some(_) => false,
        None => UNNAMED_SHARING.contains(&cell),
    };
    let invalid = (2..).zip(&cells).filter(|(_, cell)| !is_valid(cell));
    let mut problems: Vec<String> = invalid
        .map(|(number, cell)| {
            format!("{LIMITS}:{number}: {cell:?} is no way to share a limit: see docs/limits.md")
        })
        .collect();
    let count = cells.iter().filter(|cell| **cell == FIRST_COME).count();
    if count != first_come_rows {
        problems.push(format!(
            "{LIMITS}: {count} limits are {FIRST_COME:?}, not {first_come_rows}: share a new limit \
             by principal, and lower FIRST_COME_ROWS for one that is now shared"
        ));
    }
    problems
}

/// Whether a file's text has `function`, or `Type::function`.
fn defines(text: &str, item: &str) -> bool {
    let (owner, function) = item.rsplit_once("::").unwrap_or(("", item));
    let head = format!("fn {function}");
    let starts = |rest: &str| rest.starts_with(['(', '<']);
    text.contains(owner) && text.split(&head).skip(1).any(starts)
}

/// The missing files that a page or a comment cites or links to. A path in backticks begins at any
/// folder around the file; pages of other repositories are cited by their address.
fn absent_pages(source: &Source, exists: &dyn Fn(&str) -> bool) -> Vec<String> {
    let folder = source.path.rsplit_once('/').map_or("", |(folder, _)| folder);
    let beside = |path: &str| exists(format!("{folder}/{path}").trim_start_matches('/'));
    let around = |path: &str| {
        let ends = source.path.match_indices('/').map(|(end, _)| end + 1);
        ends.chain([0]).any(|end| exists(&format!("{}{path}", &source.path[..end])))
    };
    let mut absent: Vec<&str> = cited_pages(&source.text);
    absent.retain(|path| !around(path));
    if is_page(&source.path) {
        let targets = source.text.split("](").skip(1);
        let files = targets.filter_map(|rest| rest.split([')', '#']).next());
        let files = files.filter(|file| !file.is_empty() && !file.contains(':'));
        absent.extend(files.filter(|file| !beside(file)));
    }
    absent.iter().map(|path| format!("{}: there is no {path}", source.path)).collect()
}

/// Paths in backticks that end like a page's.
fn cited_pages(text: &str) -> Vec<&str> {
    let quoted = text.lines().flat_map(|line| line.split('`').skip(1).step_by(2));
    quoted.filter(|path| is_page(path) && !path.contains([' ', '*', '"'])).collect()
}

fn is_page(path: &str) -> bool {
    Path::new(path).extension().is_some_and(|extension| extension == "md")
}

fn leading(text: &str, belongs: impl Fn(char) -> bool) -> &str {
    let end = text.find(|c| !belongs(c)).unwrap_or(text.len());
    text.get(..end).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn source(path: &str, text: &str) -> Source {
        Source { path: path.to_owned(), text: text.to_owned() }
    }

    #[test]
    fn a_rule_names_its_source_and_a_test() {
        let text = "# Rules\n\n### good\nIt holds.\n- etcd: `a.go`\n- here: `a.rs::b`\n\n### bare\nSo?\n- etcd: `a.go`\n";
        let pages = [source(RULES, text)];
        let rules = rules(&pages);
        assert_eq!(rules.iter().map(|rule| rule.name).collect::<Vec<_>>(), ["good", "bare"]);
        let problems: Vec<_> = rules.iter().filter_map(Rule::problem).collect();
        assert_eq!(problems, [format!("{RULES}: bare does not name a test of ours")]);
    }

    #[test]
    fn a_cited_rule_exists() {
        let names = BTreeSet::from(["good"]);
        let code = source("a.rs", "/// etcd-semantics#good, (etcd-semantics#bad).\n");
        assert_eq!(unknown_rules(&code, &names), [format!("a.rs:1: {RULES} has no rule bad")]);
    }

    #[test]
    fn a_named_function_is_in_its_file() {
        let read =
            |path: &str| (path == "a/b.rs").then(|| "impl It {\n    fn go<T>(&self)".to_owned());
        let absent = |text| absent_functions(&source("p.md", text), &read).len();
        assert_eq!(absent("`a/b.rs::go`, then `a/b.rs::It::go`, as `x::y` in `a/b.rs`"), 0);
        assert_eq!(absent("`a/b.rs::g`, `a/b.rs::Other::go` and `a/c.rs::go`"), 3);
    }

    #[test]
    fn cited_pages_and_linked_files_exist() {
        let exists = |path: &str| path == "docs/a.md";
        let absent = |path, text| absent_pages(&source(path, text), &exists);
        assert_eq!(absent("docs/b.md", "[a](a.md#part) [b](#here) [c](https://x/y.md)"), [""; 0]);
        assert_eq!(absent("README.md", "[a](docs/a.md), `docs/a.md`. `docs/b/`"), [""; 0]);
        assert_eq!(absent("x/a.rs", "// `docs/a.md`, `c.md`"), ["x/a.rs: there is no c.md"]);
        assert_eq!(absent("docs/b.md", "[c](c.md)"), ["docs/b.md: there is no c.md"]);
    }

    #[test]
    fn the_test_of_a_limit_exists() {
        let problems = |table| untested_limits(table, &[source("a.rs", "fn here() {} fn ()")]);
        let expected = [
            format!("{LIMITS}:3: there is no test \"gone\""),
            format!("{LIMITS}:4: there is no test \"\""),
            format!("{LIMITS}:5: expected 2 tab-separated columns"),
        ];
        assert_eq!(problems("What\tTest\na\there\nb\tgone\nc\t\nhere\n"), expected);
        assert_eq!(problems("").len(), 1);
    }

    #[test]
    fn limit_says_how_it_is_shared() {
        let problems = |cell: &str, first_come_rows| {
            let table = format!("Shared\tTest\nheld: bytes\ta\n{cell}\tb\n");
            unshared_limits(&table, first_come_rows).len()
        };
        for good in ["call", "turns: reads", "behind: bytes", "connection: bytes"] {
            assert_eq!(problems(good, 0), 0, "{good}");
        }
        for bad in ["", "-", "held", "held: ", "behind: reads", "call: bytes", FIRST_COME] {
            assert_eq!(problems(bad, 0), 1, "{bad}");
        }
        assert_eq!([problems(FIRST_COME, 1), problems("call", 1)], [0, 1]);
        assert_eq!(unshared_limits("What\tTest\n", 0).len(), 1);
    }
}
