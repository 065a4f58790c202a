//! Which cut-down runs tell the same story as the whole one.

use crate::core::world::{Judge, Violation};

/// How the whole run failed, and what its parts came to instead.
#[derive(Clone, Debug)]
pub(crate) struct Alike {
    failure: Violation,
    /// With a planted bug, whatever breaks is its work.
    is_planted: bool,
    aside: Option<Aside>,
}

/// A cut-down run that panicked although the whole one failed otherwise. It is no part of the story, and must not be lost.
#[derive(Clone, Debug)]
pub struct Aside {
    /// What the panic said.
    pub panic: Violation,
    /// A text that tells the run, and that [`tell`](super::tell) runs again.
    pub script: String,
}

impl Alike {
    /// Runs are to fail as this one did.
    pub(crate) fn new(failure: Violation, is_planted: bool) -> Self {
        Self { failure, is_planted, aside: None }
    }

    /// Whether it is progress that is missing: nothing shows then before the end.
    pub(crate) fn is_of_progress(&self) -> bool {
        self.failure.judge == Judge::Liveness
    }

    /// Whether a part, which `script` tells, fails in the same way.
    pub(crate) fn holds(&mut self, failure: &Violation, script: impl FnOnce() -> String) -> bool {
        let is_alike = if self.is_planted {
            (failure.judge == Judge::Liveness) == self.is_of_progress()
        } else {
            failure.is_like(&self.failure)
        };
        if !is_alike && failure.judge == Judge::Panic && self.aside.is_none() {
            self.aside = Some(Aside { panic: failure.clone(), script: script() });
        }
        is_alike
    }

    /// The first part that panicked, if one did.
    pub(crate) fn into_aside(self) -> Option<Aside> {
        self.aside
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_panic_that_is_another_story_is_kept_and_not_taken_for_this_one() {
        let held = Violation::new(Judge::Conservation, "member 1 still holds 1 watchers");
        let panic = Violation::new(Judge::Panic, "panicked at x.rs:1:2: attempt to subtract");
        let mut alike = Alike::new(held.clone(), false);
        assert!(alike.holds(&held, || "same".to_owned()));
        assert!(!alike.holds(&panic, || "first".to_owned()));
        assert!(!alike.holds(&panic, || "second".to_owned()));
        assert_eq!(alike.into_aside().map(|aside| aside.script).as_deref(), Some("first"));
        assert!(Alike::new(held, true).holds(&panic, String::new), "a planted bug did it");
    }
}
