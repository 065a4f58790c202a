//! A frozen state of serde's types: its forms, and the rule that chooses one.
//!
//! No form holds every type that serde can describe, and only reading tells whether one holds a
//! given value. So a snapshot has the first form from which the state reads back unchanged.

use std::io::{Read, Write};

use super::BoxError;

/// An encoding of a state in `MessagePack`. In all of them, structs are maps by field name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(not(feature = "serde"), allow(dead_code, reason = "only typed states have it"))]
pub(crate) struct Form {
    /// Types such as `IpAddr` have their text form. Serde expects that form inside of flattened
    /// fields, and of internally tagged and untagged enums. Release 0.5.0 refuses it.
    pub(crate) is_readable: bool,
    /// Fields have the names under which the type reads them, where it writes others.
    pub(crate) is_translated: bool,
}

impl Form {
    /// The forms in the order in which they are tried.
    pub(crate) const ALL: &[Self] = &[
        Self { is_readable: false, is_translated: false },
        Self { is_readable: false, is_translated: true },
        Self { is_readable: true, is_translated: false },
        Self { is_readable: true, is_translated: true },
    ];
    /// The forms that release 0.5.0 reads.
    pub(crate) const COMPACT: &[Self] = Self::ALL.split_at(2).0;

    /// The bytes of `state` in the first form that reads back.
    pub(crate) fn first_in_memory(state: &dyn TypedState) -> anyhow::Result<Vec<u8>> {
        Self::first_readable(Self::ALL, |form| {
            let mut bytes = Vec::new();
            state.write(form, &mut bytes).map_err(|error| anyhow::anyhow!(error))?;
            state.read_back(form, &mut &*bytes)?;
            Ok(bytes)
        })
    }

    /// Calls `attempt` with one form after another, for as long as the state is [`Unreadable`].
    pub(crate) fn first_readable<T>(
        forms: &[Self],
        mut attempt: impl FnMut(Self) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        let mut cause = anyhow::anyhow!("no form is allowed");
        for form in forms {
            match attempt(*form) {
                // The names of a translation are guesses, so its error may mislead.
                Err(error) if Unreadable::caused(&error) && form.is_translated => {}
                Err(error) if Unreadable::caused(&error) => cause = error,
                outcome => return outcome,
            }
        }
        Err(cause)
    }
}

/// Hashes of a state, which do not depend on the order of its maps and sets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ContentHashes {
    pub(crate) whole: u64,
    /// Of the lists, sets and maps alone.
    pub(crate) collections: u64,
}

/// A clone of a state, which can be written more than once.
pub(crate) trait TypedState: Send {
    fn write(&self, form: Form, to: &mut dyn Write) -> Result<(), BoxError>;

    /// Writes the bytes that members hash to compare their states, which are the same in every
    /// release. They have the fields by position, and are never read.
    fn write_for_hash(&self, to: &mut dyn Write) -> Result<(), BoxError>;

    /// A hash of the state that ignores the order of maps and sets.
    fn content_hashes(&self) -> Option<ContentHashes>;

    /// Decodes `from` as a restore would, and compares the result with this state.
    fn read_back(&self, form: Form, from: &mut dyn Read) -> Result<(), Unreadable>;
}

/// The error of a state that a snapshot would not bring back.
#[derive(Debug, thiserror::Error)]
#[cfg_attr(not(feature = "serde"), allow(dead_code, reason = "only typed states have it"))]
pub(crate) enum Unreadable {
    #[error("the state cannot be serialized ({0}): {ADVICE}")]
    Encoding(String),
    #[error("the state's snapshot cannot be deserialized ({0}): {ADVICE}")]
    Decoding(String),
    #[error("{0} reads back from its snapshot with another value: {ADVICE}")]
    Changed(String),
}

const ADVICE: &str = "change the type or its serde attributes, and finish any upgrade of the \
                      library. The log has all commands since the last snapshot";

impl Unreadable {
    pub(crate) fn caused(error: &anyhow::Error) -> bool {
        error.is::<Self>() || error.downcast_ref::<BoxError>().is_some_and(|it| it.is::<Self>())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_unreadable_state_gets_another_form() {
        let tried = |error: fn() -> anyhow::Error| {
            let mut forms = Vec::new();
            let attempt = |form| {
                forms.push(form);
                Err::<(), _>(error())
            };
            Form::first_readable(Form::ALL, attempt).unwrap_err();
            forms
        };
        assert_eq!(tried(|| Unreadable::Changed("a field".into()).into()), Form::ALL);
        assert_eq!(tried(|| anyhow::anyhow!("the disk is full")), Form::ALL[..1]);
    }
}
