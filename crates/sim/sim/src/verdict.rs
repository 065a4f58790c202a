//! Turns panics of the code under test into violations, which are reported only with their run.

use std::cell::RefCell;
use std::panic::{AssertUnwindSafe, catch_unwind, set_hook, take_hook};
use std::sync::Once;

use crate::core::world::{Judge, Violation};

/// Installs the panic hook that suppresses the usual message for panics that become violations.
static HELD_BACK: Once = Once::new();

thread_local! {
    /// The last panic's message, while this thread runs code whose panics become violations.
    static SAID: RefCell<Option<String>> = const { RefCell::new(None) };
}

/// Calls `run`, and turns a panic into a violation with its message and location.
///
/// # Errors
/// The violation that `run` returned, or its panic.
pub(crate) fn judged<T>(run: impl FnOnce() -> Result<T, Violation>) -> Result<T, Violation> {
    HELD_BACK.call_once(hold_back);
    let outside = SAID.replace(Some(String::new()));
    let ended = catch_unwind(AssertUnwindSafe(run));
    let said = SAID.replace(outside).unwrap_or_default();
    ended.unwrap_or_else(|_| Err(Violation::new(Judge::Panic, said)))
}

fn hold_back() {
    let usual = take_hook();
    set_hook(Box::new(move |panic| {
        let is_judged = SAID.with_borrow_mut(|said| {
            said.as_mut().map(|said| *said = panic.to_string().replace('\n', " ")).is_some()
        });
        if !is_judged {
            usual(panic);
        }
    }));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_panic_is_told_with_its_words_and_its_place() {
        let judged = judged::<()>(|| panic!("seven is no eight"));
        let violation = judged.unwrap_err();
        assert_eq!(violation.judge, Judge::Panic);
        assert!(violation.detail.contains("seven is no eight"), "{violation}");
        assert!(violation.detail.contains(file!()), "{violation}");
    }
}
