//! The two macros by which product code serves its simulators.
//!
//! [`injected!`] switches a known bug on, to show that a checker detects it. [`rare!`] marks a
//! branch, to show that a campaign reaches it. Both act only with the feature `mutants`, and in the
//! calling crate's unit tests. Elsewhere they are constants, and leave no code.

use std::{
    collections::BTreeSet,
    sync::{Mutex, PoisonError},
};

/// Whether this build has the injected bugs and the marks.
pub const IS_ENABLED: bool = cfg!(feature = "mutants");

/// At most one entry for each mark in the source. Product code never reads it.
static REACHED: Mutex<BTreeSet<&str>> = Mutex::new(BTreeSet::new());

/// Whether a bug is switched on: `injected!(self.bug == Some(Bug::SkipsSync))`. In a shipped build
/// it is `false`, and the condition is not evaluated.
///
/// `injected!(gated self.bug, Bug::SkipsSync)` is the same for a field that exists only with the
/// calling crate's own feature `mutants`.
#[macro_export]
macro_rules! injected {
    (gated $owner:ident $(.$field:ident)+, $bug:expr) => {{
        #[cfg(feature = "mutants")]
        let chosen = $owner$(.$field)+;
        #[cfg(not(feature = "mutants"))]
        let chosen = {
            let _ = $owner;
            None
        };
        $crate::injected!(chosen == Some($bug))
    }};
    ($is_chosen:expr) => {
        (const { $crate::IS_ENABLED || cfg!(test) } && $is_chosen)
    };
}

/// Marks a branch that only a limit, a partial failure or a late message reaches:
/// `rare!("snapshot overlaps a replica")`. With a second argument, the mark is reached only if that
/// condition holds; it must have no side effect.
///
/// The name is unique in the workspace, and has no escapes. A campaign lists each mark that it
/// never reached.
#[macro_export]
macro_rules! rare {
    ($name:literal) => {
        $crate::rare!($name, true)
    };
    ($name:literal, $condition:expr $(,)?) => {
        if $crate::injected!($condition) {
            static FIRST: ::std::sync::Once = ::std::sync::Once::new();
            FIRST.call_once(|| $crate::note_reached($name));
        }
    };
}

#[doc(hidden)]
pub fn note_reached(name: &'static str) {
    REACHED.lock().unwrap_or_else(PoisonError::into_inner).insert(name);
}

/// Whether any thread of this process has reached the mark.
pub fn is_reached(name: &str) -> bool {
    REACHED.lock().unwrap_or_else(PoisonError::into_inner).contains(name)
}

#[cfg(test)]
mod tests {
    use super::is_reached;

    #[test]
    fn mark_is_reached_once_its_condition_holds() {
        for length in 0..4 {
            rare!("queue has two items", length == 2);
            assert_eq!(is_reached("queue has two items"), length >= 2);
        }
    }

    #[test]
    fn only_the_chosen_bug_is_on() {
        let is_on = [None, Some(1), Some(2)].map(|chosen| injected!(chosen == Some(1)));
        assert_eq!(is_on, [false, true, false]);
    }
}
