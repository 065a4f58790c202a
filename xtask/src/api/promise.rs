//! The API of the promised libraries, as lines that may never be removed.
//!
//! There is a line for each public item of those libraries, and for each member of a type of an
//! internal crate that such a line names, and so on. An addition can break programs too: a variant
//! of an exhaustive enum, a field of a struct that programs can build, a trait's item without a
//! default. So each such type has a `closed` line that lists its members. Private modules are left
//! out of all paths, so code may move.
//!
//! A type may be renamed if its old name stays as an alias, `pub type Old<'a> = New<'a>`: lines are
//! then compared with the new name in place of the old.
//!
//! A frozen module keeps its released lines, and a release adds none that only it leads to.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;
use serde_json::Value;

use super::rustdoc::Descriptions;

/// The internal crates that the promised ones depend on.
pub(super) const INTERNAL: [&str; 8] = [
    "quorate-engine",
    "quorate-flight",
    "quorate-host",
    "quorate-net",
    "quorate-node",
    "quorate-storage",
    "quorate-tls",
    "quorate-vfs",
];

/// Modules that became crates. The old path re-exports the crate, which a test of the old crate
/// checks.
const MOVED: [(&str, &str); 1] = [("quorate_storage::vfs::", "quorate_vfs::")];

/// The deprecated module that exposes internal crates.
const FROZEN: &str = "quorate::sides";

/// The compiler's own traits, which a program on stable Rust cannot name. All other automatic
/// traits are promised.
const UNSTABLE: [&str; 3] = ["::Freeze for", "::UnsafeUnpin for", "StructuralPartialEq"];

/// All that `libraries` offer.
pub(super) fn offered(descriptions: &Descriptions, libraries: &[&str]) -> Result<BTreeSet<String>> {
    let (promised, internal) = all_lines(descriptions, libraries)?;
    Ok(with_exposed(&promised, &internal))
}

/// The lines that a release of `libraries` promises.
pub(super) fn to_release(
    descriptions: &Descriptions,
    libraries: &[&str],
) -> Result<BTreeSet<String>> {
    let (promised, internal) = all_lines(descriptions, libraries)?;
    Ok(without_frozen(promised, &internal))
}

/// The lines that programs can reach without the frozen module.
fn without_frozen(mut promised: Vec<String>, internal: &[String]) -> BTreeSet<String> {
    let is_frozen = |path: &str| {
        path.strip_prefix(FROZEN).is_some_and(|rest| rest.is_empty() || rest.starts_with("::"))
    };
    promised.retain(|line| !line.split(|c| !is_in_path(c)).any(is_frozen));
    with_exposed(&promised, internal)
}

/// The lines of `libraries`, and those of the internal crates.
fn all_lines(
    descriptions: &Descriptions,
    libraries: &[&str],
) -> Result<(Vec<String>, Vec<String>)> {
    let mut promised = Vec::new();
    let mut internal = Vec::new();
    for (crates, lines) in [(libraries, &mut promised), (&INTERNAL[..], &mut internal)] {
        for library in crates {
            lines.extend(descriptions.listing(library)?);
            lines.extend(descriptions.impls(library)?);
            lines.extend(closed_types(&descriptions.json(library)?));
        }
        lines.retain(|line| {
            !line.starts_with("impl !") && UNSTABLE.iter().all(|name| !line.contains(name))
        });
    }
    Ok((promised, internal))
}

/// The `released` lines that are not `offered`, neither as they are nor under a type's new name.
pub(super) fn broken<'a>(
    released: &'a BTreeSet<String>,
    offered: &BTreeSet<String>,
) -> Vec<&'a str> {
    let aliases: BTreeMap<&str, &str> = offered.iter().filter_map(|line| renaming(line)).collect();
    let renamed = |line: &str| -> String {
        let pieces = line.split_inclusive(|c| !is_in_path(c));
        let rename =
            |piece: &str| match types(piece).next().and_then(|old| aliases.get_key_value(old)) {
                Some((old, new)) => piece.replacen(old, new, 1),
                None => piece.to_owned(),
            };
        pieces.map(rename).collect()
    };
    let offered_renamed: BTreeSet<String> = offered.iter().map(|line| renamed(line)).collect();
    // An alias cannot be used as the constructor of a tuple struct.
    let may_be_renamed = |line: &str| {
        let is_constructor = line.contains("pub struct ") && line.contains("(pub ");
        let subject = types(line).next().filter(|_| is_constructor);
        subject.is_none_or(|name| !aliases.contains_key(name))
    };
    let is_kept = |line: &str| {
        offered.contains(line) || (may_be_renamed(line) && offered_renamed.contains(&renamed(line)))
    };
    let moved =
        |line: &str| MOVED.iter().fold(line.to_owned(), |it, (old, new)| it.replace(old, new));
    released.iter().map(String::as_str).filter(|line| !is_kept(&moved(line))).collect()
}

/// The old and the new name, if `line` is an alias of one of our types with the same parameters.
fn renaming(line: &str) -> Option<(&str, &str)> {
    let (alias, target) = line.split_once("pub type ")?.1.split_once(" = ")?;
    let old = types(alias).next()?;
    let new = types(target).next()?;
    let parameters = alias.strip_prefix(old)?;
    (!parameters.starts_with(':') && target.strip_prefix(new)? == parameters).then_some((old, new))
}

/// `promised`, and those of the `internal` lines that belong to a type that programs can reach from
/// there.
fn with_exposed(promised: &[String], internal: &[String]) -> BTreeSet<String> {
    let modules = promised.iter().chain(internal).filter_map(|line| line.strip_prefix("pub mod "));
    let modules: BTreeSet<&str> = modules.collect();
    let public = |line: &String| without_private_modules(line, &modules);
    let mut members: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for line in internal.iter().map(public) {
        // An old name is reachable wherever the new one is.
        if let Some((_, new)) = renaming(&line) {
            members.entry(new.to_owned()).or_default().push(line.clone());
        }
        if let Some(owner) = owner(&line) {
            members.entry(owner.to_owned()).or_default().push(line);
        }
    }
    let mut unread: Vec<String> = promised.iter().map(public).collect();
    let mut offered = BTreeSet::new();
    while let Some(line) = unread.pop() {
        unread.extend(types(&line).filter_map(|name| members.remove(name)).flatten());
        offered.insert(line);
    }
    offered
}

fn is_in_path(c: char) -> bool {
    c.is_alphanumeric() || matches!(c, '_' | ':')
}

/// Our types that a text names, each with its path.
fn types(text: &str) -> impl Iterator<Item = &str> {
    let paths = text.split(|c| !is_in_path(c)).filter(|path| path.starts_with("quorate"));
    paths.filter_map(|path| {
        let (module, rest) = path.split_at(path.find(char::is_uppercase)?);
        path.get(..module.len() + rest.find(':').unwrap_or(rest.len()))
    })
}

/// The type that a line describes; none for functions and modules, and for the head of an inherent
/// `impl`.
fn owner(line: &str) -> Option<&str> {
    if line.starts_with("impl") {
        let (_, implementor) = line.split_once(" for ")?;
        return types(implementor).next().filter(|name| implementor.starts_with(name));
    }
    let subject = line.split(|c| !is_in_path(c)).find(|path| path.starts_with("quorate"))?;
    types(subject).next()
}

fn without_private_modules(line: &str, modules: &BTreeSet<&str>) -> String {
    types(line).collect::<BTreeSet<_>>().into_iter().rev().fold(line.to_owned(), |line, path| {
        let (mut module, name) = path.rsplit_once("::").unwrap_or_default();
        while !modules.contains(module)
            && let Some((outer, _)) = module.rsplit_once("::")
        {
            module = outer;
        }
        line.replace(path, &format!("{module}::{name}"))
    })
}

/// A line for each type to which nothing can be added without a break.
fn closed_types(description: &Value) -> Vec<String> {
    let paths = description.get("paths").and_then(Value::as_object).into_iter().flatten();
    let closed = paths.filter_map(|(id, summary)| {
        let item = description.get("index")?.get(id).filter(|it| is(it, "/crate_id", 0))?;
        let path: Vec<_> = list(summary, "/path").filter_map(Value::as_str).collect();
        Some(format!("closed {} {{ {} }}", path.join("::"), members(description, item)?))
    });
    closed.collect()
}

/// The members that a program must name to match, build or implement `item`; `None` if no program
/// can, or more may be added.
fn members(description: &Value, item: &Value) -> Option<String> {
    let is_open = list(item, "/attrs").any(|attribute| attribute == "non_exhaustive")
        || is(item, "/inner/struct/kind/plain/has_stripped_fields", true);
    let places = [
        "/inner/enum/variants",
        "/inner/variant/kind/struct/fields",
        "/inner/struct/kind/plain/fields",
        "/inner/trait/items",
    ];
    let place = places.into_iter().find(|place| item.pointer(place).is_some() && !is_open)?;
    let items = list(item, place).filter_map(|id| description.get("index")?.get(id.to_string()));
    let required = items.filter(|member| {
        !is(member, "/inner/function/has_body", true)
            && member.pointer("/inner/assoc_const/value").is_none_or(Value::is_null)
    });
    let names: BTreeSet<_> = required.filter_map(|member| member.get("name")?.as_str()).collect();
    Some(Vec::from_iter(names).join(", "))
}

fn list<'a>(value: &'a Value, place: &str) -> impl Iterator<Item = &'a Value> {
    value.pointer(place).and_then(Value::as_array).into_iter().flatten()
}

fn is(value: &Value, place: &str, expected: impl Into<Value>) -> bool {
    value.pointer(place) == Some(&expected.into())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn exposed_types_are_followed_and_private_modules_dropped() {
        let lines = |text: &str| text.lines().map(str::to_owned).collect::<Vec<_>>();
        let promised = lines("pub fn quorate::open(quorate_host::env::Env)");
        let internal = lines(
            "pub mod quorate_host::vfs\n\
             pub quorate_host::Env::vfs: quorate_host::vfs::real::Real\n\
             impl core::clone::Clone for quorate_host::vfs::Real\n\
             pub fn quorate_host::Hidden::env() -> quorate_host::Env\n\
             pub fn quorate_host::free(quorate_host::Env)",
        );
        let expected = [
            "impl core::clone::Clone for quorate_host::vfs::Real",
            "pub fn quorate::open(quorate_host::Env)",
            "pub quorate_host::Env::vfs: quorate_host::vfs::Real",
        ];
        assert_eq!(Vec::from_iter(with_exposed(&promised, &internal)), expected);
    }

    #[test]
    fn frozen_module_is_checked_but_promises_nothing_new() {
        let lines = |text: &str| text.lines().map(str::to_owned).collect::<Vec<_>>();
        let promised = lines(
            "pub mod quorate::sides\n\
             pub fn quorate::sides::open(quorate_host::Env, quorate_host::Clock)\n\
             pub fn quorate::sidestep(quorate_host::Clock)",
        );
        let old = "pub fn quorate_host::Env::old()";
        let new = "pub fn quorate_host::Env::new()";
        let shared = "pub fn quorate_host::Clock::now()";
        let internal = lines(&[old, new, shared].join("\n"));
        assert_eq!(
            Vec::from_iter(without_frozen(promised.clone(), &internal)),
            ["pub fn quorate::sidestep(quorate_host::Clock)", shared]
        );
        let released = BTreeSet::from([old.to_owned()]);
        assert!(broken(&released, &with_exposed(&promised, &internal)).is_empty());
        assert_eq!(broken(&released, &with_exposed(&promised, &lines(new))), [old]);
    }

    #[test]
    fn renamed_type_keeps_its_promise_only_through_an_alias() {
        let lines = |text: &str| text.lines().map(str::to_owned).collect::<Vec<_>>();
        let released = BTreeSet::from_iter(lines(
            "pub fn quorate::open() -> quorate_host::Bell<'_>\n\
             pub fn quorate_host::Bell<'_>::ring(self, quorate_host::BellRope)\n\
             impl<'a> core::marker::Send for quorate_host::Bell<'a>\n\
             pub struct quorate_host::Bell<'a>(_)",
        ));
        let promised = lines("pub fn quorate::open() -> quorate_host::wake::Waker<'_>");
        let ring = "pub fn quorate_host::Waker<'_>::ring(self, quorate_host::BellRope)";
        let rest = "impl<'a> core::marker::Send for quorate_host::wake::Waker<'a>\n\
                    pub struct quorate_host::Waker<'a>(_)";
        let alias = "pub type quorate_host::Bell<'a> = quorate_host::wake::Waker<'a>";
        let narrower = "pub type quorate_host::Bell = quorate_host::wake::Waker<'static>";
        let count = |internal: &[&str]| {
            broken(&released, &with_exposed(&promised, &lines(&internal.join("\n")))).len()
        };
        assert_eq!(count(&[ring, rest, alias]), 0);
        assert_eq!(count(&[rest, alias]), 1, "a method is gone");
        assert_eq!(count(&[ring, rest]), 4, "the old name is gone");
        assert_eq!(count(&[ring, rest, narrower]), 4, "the parameters differ");
    }

    #[test]
    fn alias_does_not_replace_a_constructor_or_hide_a_new_target() {
        let set = |text: &str| text.lines().map(str::to_owned).collect::<BTreeSet<_>>();
        let released = set("pub struct quorate::Id(pub u64)\npub type quorate::Key = quorate::A");
        let offered = set("pub struct quorate::NodeId(pub u64)\n\
             pub type quorate::Id = quorate::NodeId\n\
             pub type quorate::Key = quorate::B");
        assert_eq!(broken(&released, &offered).len(), 2);
    }

    #[test]
    fn exhaustive_enums_and_required_functions_are_listed() {
        let variants = json!({ "enum": { "variants": [4, 5] } });
        let description = json!({
            "paths": { "1": { "path": ["q", "A"] }, "2": { "path": ["q", "B"] }, "3": { "path": ["q", "T"] } },
            "index": {
                "1": { "crate_id": 0, "inner": variants },
                "2": { "crate_id": 0, "inner": variants, "attrs": ["non_exhaustive"] },
                "3": { "crate_id": 0, "inner": { "trait": { "items": [6, 7, 8, 9] } } },
                "4": { "name": "X" },
                "5": { "name": "Y" },
                "6": { "name": "needed", "inner": { "function": { "has_body": false } } },
                "7": { "name": "given", "inner": { "function": { "has_body": true } } },
                "8": { "name": "NEEDED", "inner": { "assoc_const": { "value": null } } },
                "9": { "name": "GIVEN", "inner": { "assoc_const": { "value": "0" } } },
            },
        });
        assert_eq!(
            closed_types(&description),
            ["closed q::A { X, Y }", "closed q::T { NEEDED, needed }"]
        );
    }
}
