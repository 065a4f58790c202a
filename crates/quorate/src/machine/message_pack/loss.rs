//! Decides from a [`Tally`] whether a decoded value has all that its input had.
//!
//! Each name of the input must come back at its path. Three things excuse one that does not:
//!
//! - Another name beside it has gained just its values, as with `alias`.
//! - The type has skipped it, and so knows it.
//! - Its value is empty, and no field beside it has gained a value that may stand in its place.

use std::collections::{BTreeMap, BTreeSet};

use super::tally::{Change, Path, ROOT, Tally};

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
        "this program rounds an integer as it reads it as a float: run the release that wrote it, \
         and keep the order of an untagged enum's variants"
    )]
    Rounded,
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

    fn is_variant(&self) -> bool {
        self.0.iter().any(|it| it.is_variant)
    }
}

/// The comparison of one value with its input.
pub(super) struct Audit<'a> {
    pub(super) tally: &'a Tally,
    /// The fields that the decoder saw the type ignore, with values that are not empty.
    pub(super) ignored: &'a BTreeSet<Vec<u8>>,
    /// Whether the type fails if an unknown variant replaces this one, which ends at this offset of
    /// the second stream. Otherwise it may have taken any name for it, as `#[serde(other)]` does.
    pub(super) is_choosy: &'a dyn Fn(&[u8], usize) -> bool,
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
        if change.is_rounded() {
            return Err(Loss::Rounded);
        }
        let (lost, mut others): (Vec<_>, Vec<_>) =
            self.inner(outer).into_iter().partition(|(_, it)| it.change().names < 0);
        let is_untagged = outer.0.iter().any(|it| it.is_untagged);
        let has_excused = !lost.is_empty();
        let mut empty = None;
        for (name, path) in lost {
            let Change { names, skipped, not_nil, .. } = path.change();
            let is_ignored = self.ignored.contains(name);
            let is_plain = path.0.iter().all(|it| it.inner.is_empty());
            let is_skipped = !is_ignored && is_plain && names + skipped >= 0;
            // A variant that is now read as a string leaves the sum as it is.
            let is_text_now = path.is_variant() && is_plain && not_nil == 0 && change.sum == 0;
            if is_skipped || is_text_now {
                continue;
            }
            let is_empty = !self.any(&path, |it| it.filled < 0);
            if is_empty && !(is_untagged && not_nil < 0) {
                empty = empty.or(Some(name));
                continue;
            }
            let is_alias = |(other, gained): &(&[u8], Joined<'a>)| {
                !is_ignored && self.is_alias(&path, other, gained)
            };
            match others.iter().position(is_alias) {
                Some(at) => _ = others.swap_remove(at),
                None if path.is_variant() => return Err(Loss::Variant(text(name))),
                None => return Err(Loss::Field(text(name))),
            }
        }
        let is_default =
            |it: &Joined<'a>| it.change().names > 0 && self.any(it, |it| it.filled > 0);
        if let Some(name) = empty
            && others.iter().any(|(_, it)| is_default(it))
        {
            return Err(Loss::Field(text(name)));
        }
        others.iter().try_fold(has_excused, |has_excused, (name, path)| {
            let change = path.change();
            let is_exact = is_exact || self.ignored.contains(*name);
            if change.filled < 0 || is_exact && change.names == 0 && change.sum != 0 {
                return Err(Loss::Field(text(name)));
            }
            Ok(self.check(path, is_exact)? || has_excused)
        })
    }

    /// Whether the values of `lost` were read into `gained`, whose name is `name`.
    fn is_alias(&self, lost: &Joined<'a>, name: &[u8], gained: &Joined<'a>) -> bool {
        if gained.change().names <= 0 {
            return false;
        }
        let both = Joined([lost.0.as_slice(), gained.0.as_slice()].concat());
        let Change { filled, sum, .. } = both.change();
        let is_choosy = || {
            let end = gained.0.iter().find_map(|it| it.end);
            end.is_some_and(|end| (self.is_choosy)(name, end))
        };
        let is_same = filled == 0 && sum == 0 && self.check(&both, true).is_ok();
        is_same && (!lost.is_variant() || is_choosy())
    }
}
