//! Freezes a state of serde's types, and reads it from a snapshot.

use std::io::{self, Read, Write};

use serde::{Serialize, de::DeserializeOwned};

use super::{
    compare::{compare, content_hashes},
    encode::{Encoder, Layout},
    input::{Input, LEVELS_MAX},
};
use crate::{
    BoxError,
    fatal::catch,
    machine::{
        ContentHashes, Form, TooDeep, TypedState, Unreadable,
        dropping::{self, Listed},
    },
};

/// The findings of a pass over a state.
pub(crate) struct Survey {
    has_skipped: bool,
}

impl Survey {
    /// Visits `state` down to the greatest depth that is encoded, and no further.
    pub(crate) fn of(state: &impl Serialize) -> Result<Self, BoxError> {
        let mut nowhere = io::sink();
        let encoder = Encoder::new(Layout::Positional).streaming(&mut nowhere).write(state)?;
        Ok(Self { has_skipped: encoder.has_skipped })
    }
}

/// A clone of a state that is not too deep.
pub(crate) struct Cloned<M> {
    survey: Survey,
    dropped: Listed,
    state: M,
}

impl<M: Clone + Serialize> Cloned<M> {
    pub(crate) fn of(state: &M) -> Result<Self, BoxError> {
        // The survey comes first, since a clone would recurse without a limit.
        let survey = Survey::of(state).map_err(not_encoded)?;
        Ok(Self { survey, dropped: dropping::listed(), state: state.clone() })
    }
}

fn not_encoded(error: BoxError) -> BoxError {
    if error.is::<TooDeep>() { error } else { Unreadable::Encoding(error.to_string()).into() }
}

impl<M: Serialize + DeserializeOwned + Send> TypedState for Cloned<M> {
    fn write(&self, form: Form, to: &mut dyn Write) -> Result<(), BoxError> {
        let encoder =
            Encoder::new(if form.is_readable { Layout::Readable } else { Layout::Marked });
        if !form.is_translated {
            return encoder.streaming(to).write(&self.state).map(drop).map_err(not_encoded);
        }
        let bytes = encoder.write(&self.state).map_err(not_encoded)?.bytes;
        let translated = catch(|| Input::translate::<M>(&bytes).map_err(anyhow::Error::from_boxed));
        Ok(to.write_all(&translated.map_err(|it| Unreadable::Decoding(format!("{it:#}")))?)?)
    }

    fn write_for_hash(&self, to: &mut dyn Write) -> Result<(), BoxError> {
        let layout = if self.survey.has_skipped { Layout::Unmarked } else { Layout::Positional };
        Encoder::new(layout).streaming(to).write(&self.state).map(drop).map_err(not_encoded)
    }

    fn content_hashes(&self) -> Option<ContentHashes> {
        content_hashes(&self.state)
    }

    fn read_back(&self, form: Form, from: &mut dyn Read) -> Result<(), Unreadable> {
        let reread = || {
            let mut bytes = Vec::new();
            self.write(form, &mut bytes).ok()?;
            restore::<M>(&mut bytes.as_slice()).ok()
        };
        // Every member would meet the same panic, at each start.
        let check = || {
            let copy = restore::<M>(from).map_err(anyhow::Error::from_boxed)?;
            Ok(compare(&self.state, &copy, reread))
        };
        let compared = dropping::allowing(self.dropped, || catch(check));
        compared.map_err(|error| Unreadable::Decoding(format!("{error:#}")))?
    }
}

/// Decodes the state of a snapshot, in whichever form.
pub(crate) fn restore<M: Serialize + DeserializeOwned>(from: &mut dyn Read) -> Result<M, BoxError> {
    Input::streaming(from).decode(LEVELS_MAX)
}
