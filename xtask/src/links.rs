//! Checks that every link to a heading resolves, and that the book's table of contents lists every
//! page below `docs/`, but none that is for contributors.

use std::collections::BTreeSet;

use crate::source::Source;

const BOOK: &str = "docs/";
const CONTENTS: &str = "docs/SUMMARY.md";
/// The beginnings of the paths of the pages for contributors, which stay out of the site's search.
const FOR_CONTRIBUTORS: [&str; 7] = [
    "docs/checking-the-checks.md",
    "docs/decisions/",
    "docs/etcd-semantics.md",
    "docs/extensions.md",
    "docs/formats/",
    "docs/raft-scenarios.md",
    "docs/simulators.md",
];

/// The problems with the links between these pages.
pub(crate) fn problems(pages: &[Source]) -> Vec<String> {
    let find = |path: &str| pages.iter().find(|page| page.path == path);
    let mut problems = Vec::new();
    for page in pages {
        for (path, anchor) in links(page).filter(|(_, anchor)| !anchor.is_empty()) {
            if find(&path).is_some_and(|target| !anchors(target).any(|found| found == anchor)) {
                problems.push(format!("{}: {path} has no heading #{anchor}", page.path));
            }
        }
    }
    let listed: BTreeSet<_> =
        find(CONTENTS).into_iter().flat_map(links).map(|(path, _)| path).collect();
    let chapters = pages.iter().map(|page| &page.path).filter(|path| path.starts_with(BOOK));
    for path in chapters.filter(|path| *path != CONTENTS) {
        let is_for_users = !FOR_CONTRIBUTORS.iter().any(|start| path.starts_with(start));
        if is_for_users && !listed.contains(path) {
            problems.push(format!("{CONTENTS} does not list {path}"));
        } else if !is_for_users && listed.contains(path) {
            problems.push(format!("{CONTENTS} lists {path}, which is for contributors"));
        }
    }
    problems
}

/// The lines outside of blocks of code.
fn prose(page: &Source) -> impl Iterator<Item = &str> {
    let mut is_code = false;
    page.text.lines().filter(move |line| {
        is_code ^= line.trim_start().starts_with("```");
        !is_code
    })
}

/// The target of each link: a path from the repository's root, and an anchor, which may be empty.
fn links(page: &Source) -> impl Iterator<Item = (String, &str)> {
    let behind = prose(page).flat_map(|line| line.split("](").skip(1));
    let defined = prose(page).filter_map(|line| Some(line.strip_prefix('[')?.split_once("]: ")?.1));
    behind.filter_map(|rest| rest.split(')').next()).chain(defined).map(|target| {
        let (file, anchor) = target.split_once('#').unwrap_or((target, ""));
        (if file.is_empty() { page.path.clone() } else { beside(&page.path, file) }, anchor)
    })
}

fn beside(page: &str, file: &str) -> String {
    let mut parts: Vec<&str> = page.split('/').collect();
    for part in [".."].into_iter().chain(file.split('/')).filter(|part| *part != ".") {
        if part == ".." {
            parts.pop();
        } else {
            parts.push(part);
        }
    }
    parts.join("/")
}

/// The anchors that renderers of Markdown make of a page's headings.
fn anchors(page: &Source) -> impl Iterator<Item = String> {
    prose(page).filter(|line| line.starts_with('#')).map(|heading| {
        let words = heading.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
        words.replace(|c: char| !c.is_alphanumeric() && c != '-' && c != '_', "")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn absent_headings_and_unlisted_pages_are_found() {
        let pages = [
            (CONTENTS, "[A](book/a.md) [C](formats/c.md)"),
            ("docs/book/a.md", "## Alarm: `NOSPACE`\n```sh\n# comment\n```\n[up](#alarm-nospace)"),
            ("docs/book/in/b.md", "[good](../a.md#alarm-nospace), [bad](../a.md#comment)"),
            ("docs/formats/c.md", ""),
            ("docs/formats/d.md", ""),
        ];
        let pages = pages.map(|(path, text)| Source { path: path.into(), text: text.into() });
        let expected = [
            "docs/book/in/b.md: docs/book/a.md has no heading #comment",
            "docs/SUMMARY.md does not list docs/book/in/b.md",
            "docs/SUMMARY.md lists docs/formats/c.md, which is for contributors",
        ];
        assert_eq!(problems(&pages), expected);
    }
}
