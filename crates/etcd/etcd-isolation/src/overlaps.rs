//! Grants that reach the keys of another user.
//!
//! A user's keys are those that it may write. Users that hold the same role share its keys on
//! purpose, so a grant reaches another user only through a role that its own holder lacks. Of two
//! nested grants for writing, only the outer one is reported.

use std::{cmp::Reverse, collections::BTreeMap};

use quorate_duties::Severity::{Note, Warning};
use quorate_etcd_proto::authpb::permission::Type;
use quorate_sorted::SharedSort;

use crate::{
    grants::{Grant, Role},
    risk::{Kind, Risk, shown},
};

/// The most pairs of overlapping grants, and holders of their roles, that are compared. Grants that
/// overlap no other take no step.
pub(crate) const OVERLAP_STEPS_MAX: usize = 2_000_000;

/// A grant, with its role and that role's position among all.
#[derive(Clone, Copy)]
struct Held<'a> {
    position: usize,
    role: &'a Role<'a>,
    grant: &'a Grant,
}

#[derive(Default)]
struct Search {
    /// One example for each role, by its position. A mistyped prefix replaces another.
    found: BTreeMap<usize, Risk>,
    steps: usize,
}

/// One risk for each role that reaches another user's keys.
pub(crate) fn find(roles: &[Role<'_>]) -> Vec<Risk> {
    let held = roles.iter().enumerate().flat_map(|(position, role)| {
        role.grants.iter().map(move |grant| Held { position, role, grant })
    });
    let mut all: Vec<_> = held.collect();
    all.shared_sort_by_key(|it| {
        (it.grant.api, it.grant.start.clone(), Reverse(it.grant.end.clone()))
    });
    let mut search = Search::default();
    let mut later = all.iter();
    while let Some(&first) = later.next() {
        let overlaps = |next: &&Held<'_>| {
            next.grant.api == first.grant.api && first.grant.end.is_after(&next.grant.start)
        };
        for &second in later.clone().take_while(overlaps) {
            search.steps += 1;
            if search.steps > OVERLAP_STEPS_MAX {
                let rest = Kind::TooManyOverlaps.of_cluster(Note);
                return search.found.into_values().chain([rest]).collect();
            }
            search.compare(first, second);
            if !(second.grant.writes() && is_nested(first.grant, second.grant)) {
                search.compare(second, first);
            }
        }
    }
    search.found.into_values().collect()
}

impl Search {
    /// Records it if `reaching` gives a user access to the overlapping keys of `owned`.
    fn compare(&mut self, reaching: Held<'_>, owned: Held<'_>) {
        if reaching.position == owned.position || !owned.grant.writes() {
            return;
        }
        let is_mistyped = is_mistyped(reaching.grant, owned.grant);
        let known = self.found.get(&reaching.position);
        if known.is_some_and(|known| known.kind == Kind::MistypedPrefix || !is_mistyped) {
            return;
        }
        let mut holders = reaching.role.holders.iter().inspect(|_| self.steps += 1);
        let Some(user) = holders.find(|user| !owned.role.holders.contains(*user)) else { return };
        let verb = match reaching.grant.kind {
            Type::Read => "read",
            Type::Write => "write",
            Type::Readwrite => "read and write",
        };
        let example = format!(
            "{} ({}) can {verb} keys of {} ({})",
            shown(user),
            reaching.grant,
            owned.role.holder(),
            owned.grant
        );
        let (kind, severity) =
            if is_mistyped { (Kind::MistypedPrefix, Warning) } else { (Kind::SharedKeys, Note) };
        self.found.insert(reaching.position, kind.of(severity, reaching.role.name, example));
    }
}

/// Whether `inner`, which does not start before `outer`, is a proper part of it.
fn is_nested(outer: &Grant, inner: &Grant) -> bool {
    inner.end < outer.end || (inner.end == outer.end && inner.start != outer.start)
}

/// Whether `reaching` is a prefix that ends in the middle of the name of `owned`, as `/t1` does in
/// `/t10` and `/t1-test`.
fn is_mistyped(reaching: &Grant, owned: &Grant) -> bool {
    let next = owned.start.strip_prefix(&reaching.start[..]).and_then(<[u8]>::first);
    reaching.is_prefix
        && reaching.start.last().is_some_and(u8::is_ascii_alphanumeric)
        && next.is_some_and(|next| *next != b'/')
}
