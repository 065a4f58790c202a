//! Decides from a [`Tally`] whether a decoded value has all that its input had.
//!
//! Each name of the input must come back at its path. Three things excuse one that does not:
//!
//! - Another name beside it has gained just its values, as with `alias`.
//! - Every struct at its path has written or skipped it, and so knows it.
//! - Its value is empty, and either the type reads the name, or no field beside it has gained a
//!   value that may stand in its place.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    FIXEXT_1,
    tally::{Change, Path, ROOT, Tally},
    token,
};

/// An extension that no type accepts as a value, unless it ignores it.
const ALIEN: [u8; 3] = [FIXEXT_1, 0x53, 0];
/// A name that no type has.
const UNKNOWN: &[u8] = b"\x01";
/// From this length on, a variant has the same mark as a field.
const LONG_NAME: usize = 32;

/// The error of a value that would be dropped or changed.
#[derive(Debug, thiserror::Error)]
pub(super) enum Loss {
    #[error(
        "the field `{0}` has a value, and this program does not read it: run the release that \
         wrote it, keep the name with `#[serde(rename = \"{0}\")]`, or list it in \
         `Machine::DROPPED_FIELDS`"
    )]
    Field(String),
    #[error(
        "this program does not read the variant `{0}` as it was written: run the release that \
         wrote it, or keep the name with `#[serde(rename = \"{0}\")]`"
    )]
    Variant(String),
    #[error(
        "this program reads an integer as a float, or rounds a float: run the release that wrote \
         it, keep the number's type, and put an untagged enum's integers before its floats"
    )]
    Number,
    #[error(
        "this program loses items of a list, a tuple or a map, or reads one as a struct: run the \
         release that wrote it, and keep the collection's type"
    )]
    Items,
}

/// A change to the second stream. Whether the type accepts the result tells which names it knows.
#[derive(Clone, Copy)]
pub(super) struct Edit<'a> {
    /// The offset of the name that is replaced, and that name.
    at: usize,
    old: &'a [u8],
    new: &'a [u8],
    /// Whether the value after it becomes [`ALIEN`].
    spoils_value: bool,
}

impl Edit<'_> {
    pub(super) fn apply(self, mut bytes: Vec<u8>) -> Option<Vec<u8>> {
        let (_, length) = token::string(bytes.get(self.at..)?).filter(|it| it.0 == self.old)?;
        let mut end = self.at + length;
        let mut new = Vec::new();
        token::write_field(&mut new, self.new, false);
        if self.spoils_value {
            end += token::value(bytes.get(end..)?).ok()?.len();
            new.extend(ALIEN);
        }
        bytes.splice(self.at..end, new);
        Some(bytes)
    }
}

fn text(name: &[u8]) -> String {
    String::from_utf8_lossy(name).into()
}

/// Paths that are taken as one, since their names may be aliases.
#[derive(Clone, Default)]
struct Joined<'a>(Vec<&'a Path>);

impl Joined<'_> {
    fn change(&self) -> Change {
        self.0.iter().map(|it| it.change).fold(Change::default(), Change::plus)
    }

    fn sum(&self, count: fn(&Path) -> i64) -> i64 {
        self.0.iter().copied().map(count).sum()
    }

    fn is_variant(&self) -> bool {
        self.0.iter().any(|it| it.is_variant)
    }
}

/// The comparison of one value with its input.
pub(super) struct Audit<'a> {
    pub(super) tally: &'a Tally,
    /// The fields that the decoder saw the type ignore, with values that are not empty.
    pub(super) ignored: &'a BTreeSet<Vec<u8>>,
    /// Whether the type decodes the second stream after an edit; `None` if that does not apply.
    pub(super) accepts: &'a dyn Fn(Edit<'_>) -> Option<bool>,
}

impl<'a> Audit<'a> {
    /// Returns whether a name was excused.
    pub(super) fn run(&self) -> Result<bool, Loss> {
        self.check(&Joined(self.tally.paths.get(ROOT).into_iter().collect()), false)
    }

    fn inner(&self, outer: &Joined<'a>) -> BTreeMap<&'a [u8], Joined<'a>> {
        let mut inner = BTreeMap::<&[u8], Joined<'_>>::new();
        for (name, path) in outer.0.iter().flat_map(|it| &it.inner) {
            inner.entry(name).or_default().0.extend(self.tally.paths.get(*path));
        }
        inner
    }

    /// Whether `holds` for the change at `path`, or at any path inside.
    fn any(&self, path: &Joined<'a>, holds: fn(Change) -> bool) -> bool {
        holds(path.change()) || self.inner(path).values().any(|it| self.any(it, holds))
    }

    /// Checks all that is inside of `outer`. A type may change a value on purpose as it reads it,
    /// so values must be the same only if `is_exact`.
    fn check(&self, outer: &Joined<'a>, is_exact: bool) -> Result<bool, Loss> {
        let change = outer.change();
        if change.is_converted() {
            return Err(Loss::Number);
        } else if change.items < 0 {
            return Err(Loss::Items);
        }
        let (lost, mut others): (Vec<_>, Vec<_>) =
            self.inner(outer).into_iter().partition(|(_, it)| it.change().names < 0);
        let is_untagged = outer.0.iter().any(|it| it.is_untagged);
        // A variant with more fields may have taken the value.
        let has_excused =
            !lost.is_empty() || is_untagged && others.iter().any(|(_, it)| it.change().names > 0);
        let mut empty = Vec::new();
        for (name, path) in lost {
            let not_nil = path.change().not_nil;
            let is_ignored = self.ignored.contains(name);
            let is_plain = path.0.iter().all(|it| it.inner.is_empty());
            let is_known = path.sum(|it| it.knowing_structs) >= outer.sum(|it| it.structs).max(1);
            if is_known && !is_ignored && is_plain && !path.is_variant() {
                self.check(&path, is_exact)?;
                continue;
            }
            // A variant that is now read as a string leaves the sum as it is.
            let is_text_now = path.is_variant() && is_plain && not_nil == 0 && change.sum == 0;
            if is_text_now && !is_untagged {
                continue;
            }
            let is_empty = !self.any(&path, |it| it.filled < 0);
            if is_empty && !(is_untagged && not_nil < 0) {
                empty.push(name);
                continue;
            }
            let is_alias = |(other, gained): &(&[u8], Joined<'a>)| {
                !is_ignored && self.is_alias((name, &path), other, gained)
            };
            match others.iter().position(is_alias) {
                Some(at) => _ = others.swap_remove(at),
                None if path.is_variant() => return Err(Loss::Variant(text(name))),
                None => return Err(Loss::Field(text(name))),
            }
        }
        let is_default =
            |it: &Joined<'a>| it.change().names > 0 && self.any(it, |it| it.filled > 0);
        for name in empty {
            let mut defaults = others.iter().filter(|(_, it)| is_default(it));
            if !defaults.all(|(old, path)| self.is_read(name, old, path)) {
                return Err(Loss::Field(text(name)));
            }
        }
        others.iter().try_fold(has_excused, |has_excused, (name, path)| {
            let change = path.change();
            let is_changed = is_exact && change.names == 0 && change.sum != 0
                || self.ignored.contains(*name) && self.any(path, |it| it.sum != 0);
            if change.filled < 0 || is_changed || self.has_left_a_variant(path) {
                return Err(Loss::Field(text(name)));
            }
            Ok(self.check(path, is_exact)? || has_excused)
        })
    }

    /// Whether one variant of a tagged enum has lost this field, which another may have gained.
    fn has_left_a_variant(&self, field: &Joined<'a>) -> bool {
        let [path] = *field.0 else { return false };
        let is_back = |tag: usize| self.tally.paths.get(tag).is_some_and(|it| it.tagged == 0);
        path.filled_by_tag.iter().any(|(tag, filled)| *filled < 0 && is_back(*tag))
    }

    /// Whether the type accepts the name `new` in place of `old`, which is at `path`.
    fn accepts(
        &self,
        old: &[u8],
        path: &Joined<'a>,
        new: &[u8],
        spoils_value: bool,
    ) -> Option<bool> {
        let at = path.0.iter().find_map(|it| it.at)?;
        (self.accepts)(Edit { at, old, new, spoils_value })
    }

    /// Whether the struct that has the optional field `old` at `path` reads the field `name`.
    fn is_read(&self, name: &[u8], old: &[u8], path: &Joined<'a>) -> bool {
        self.accepts(old, path, name, true) == Some(false)
            && self.accepts(old, path, UNKNOWN, true) == Some(true)
    }

    /// Whether the values of `lost` were read into `gained`, whose name is `name`.
    fn is_alias(&self, lost: (&[u8], &Joined<'a>), name: &[u8], gained: &Joined<'a>) -> bool {
        let (lost_name, lost) = lost;
        if gained.change().names <= 0 {
            return false;
        }
        let both = Joined([lost.0.as_slice(), gained.0.as_slice()].concat());
        let Change { filled, items, sum, .. } = both.change();
        let is_field = || {
            let is_struct = || self.accepts(name, gained, UNKNOWN, true) == Some(true);
            !lost.is_variant() && (lost_name.len() < LONG_NAME || is_struct())
        };
        let is_same = (filled, items, sum) == (0, 0, 0) && self.check(&both, true).is_ok();
        // An enum with `#[serde(other)]` takes any name for a variant.
        is_same && (is_field() || self.accepts(name, gained, UNKNOWN, false) == Some(false))
    }
}
