//! Freezes a state of serde's types, and reads it from a snapshot.

use std::io::{Read, Write};

use serde::{Serialize, de::DeserializeOwned};

use super::{
    Survey,
    compare::{compare, content_hashes},
    decode::state_from_read,
};
use crate::{
    BoxError,
    fatal::catch,
    machine::{ContentHashes, Form, TooDeep, TypedState, Unreadable},
};

/// A clone of a state that is not too deep.
pub(crate) struct Cloned<M> {
    survey: Survey,
    state: M,
}

impl<M: Clone + Serialize> Cloned<M> {
    pub(crate) fn of(state: &M) -> Result<Self, BoxError> {
        // The survey comes first, since a clone would recurse without a limit.
        let survey = Survey::of(state).map_err(not_encoded)?;
        Ok(Self { survey, state: state.clone() })
    }
}

fn not_encoded(error: BoxError) -> BoxError {
    if error.is::<TooDeep>() { error } else { Unreadable::Encoding(error.to_string()).into() }
}

impl<M: Serialize + DeserializeOwned + Send> TypedState for Cloned<M> {
    fn write(&self, form: Form, to: &mut dyn Write) -> Result<(), BoxError> {
        self.survey.write(to, &self.state, form).map_err(not_encoded)
    }

    fn content_hashes(&self) -> Option<ContentHashes> {
        content_hashes(&self.state)
    }

    fn read_back(&self, form: Form, from: &mut dyn Read) -> Result<(), Unreadable> {
        let reread = || {
            let mut bytes = Vec::new();
            self.write(form, &mut bytes).ok()?;
            Some(state_from_read::<M>(&mut bytes.as_slice()).ok()?.0)
        };
        // Every member would meet the same panic, at each start.
        let compared = catch(|| {
            let (copy, _) = state_from_read::<M>(from).map_err(anyhow::Error::from_boxed)?;
            Ok(compare(&self.state, &copy, reread))
        });
        compared.map_err(|error| Unreadable::Decoding(format!("{error:#}")))?
    }
}

/// Decodes the state of a snapshot, in whichever form.
pub(crate) fn restore<M: DeserializeOwned>(from: &mut dyn Read) -> Result<M, BoxError> {
    let (state, ignored) = state_from_read(from)?;
    if ignored > 0 {
        tracing::warn!(
            ignored,
            "the snapshot has fields that this program's state lacks, and their values are \
             dropped; a renamed field needs `#[serde(alias)]`"
        );
    }
    Ok(state)
}
