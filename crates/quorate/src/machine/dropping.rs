//! The fields that a state machine lists as dropped, and the notice that old bytes lost a value.
//!
//! Both belong to the thread, since a program's own `restore` or `Codec` may stand between the
//! library and `MessagePack::decode`.

#![cfg_attr(not(feature = "serde"), allow(dead_code, reason = "only `MessagePack` has fields"))]

use std::cell::Cell;

/// The value of [`Machine::DROPPED_FIELDS`](super::Machine::DROPPED_FIELDS).
pub(crate) type Listed = &'static [&'static str];

thread_local! {
    static LISTED: Cell<Listed> = const { Cell::new(&[]) };
    static HAS_LOST: Cell<bool> = const { Cell::new(false) };
}

/// Runs `call`, during which the decoder may drop the values of `fields`.
pub(crate) fn allowing<T>(fields: Listed, call: impl FnOnce() -> T) -> T {
    struct Reset(Listed);
    impl Drop for Reset {
        fn drop(&mut self) {
            LISTED.set(self.0);
        }
    }
    let _reset = Reset(LISTED.replace(fields));
    call()
}

/// The list in force, for work that another thread is to do.
pub(super) fn listed() -> Listed {
    LISTED.get()
}

pub(super) fn is_listed(name: &[u8]) -> bool {
    LISTED.get().iter().any(|it| it.as_bytes() == name)
}

/// Notes that bytes of release 0.6.0 or earlier may have lost a value.
pub(super) fn note_loss() {
    HAS_LOST.set(true);
}

/// Whether this thread has noted a loss since the last call.
pub(crate) fn take_loss() -> bool {
    HAS_LOST.take()
}
