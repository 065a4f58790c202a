//! `MessagePack` that decodes to the value that was encoded, or fails.
//!
//! - Names are always written, so no order of fields matters.
//! - A value is never dropped. A field that the type lacks is an error, unless it is empty or the
//!   program lists it. Bytes of earlier releases, which lack the [mark](token) of a field, are read
//!   as those releases read them, and their loss is [noted](dropping::note_loss).
//! - `Some(x)` is written as `x`, so a nil inside of `Some`s is an extension that counts them.

mod compare;
mod decode;
mod digest;
mod encode;
mod input;
mod loss;
mod state;
mod tally;
#[cfg(test)]
mod tests;
mod token;

use serde::{Serialize, de::DeserializeOwned};

pub(super) use self::state::{Cloned, Survey, restore};
use self::{
    compare::compare,
    encode::{Encoder, Layout},
    input::{Input, LEVELS_MAX},
    token::Kind,
};
#[cfg(doc)]
use super::dropping;
use super::{BoxError, Codec, Encoded};

/// The marker of an extension with one byte of content.
const FIXEXT_1: u8 = 0xd4;
/// The extension type of a nil inside of `Some`s. Its one byte is their number.
const SOME_NIL: u8 = 0x51;
/// Precedes a state in the readable form: a byte that `MessagePack` never uses, and a version.
const READABLE_MARK: [u8; 2] = [0xc1, 1];
/// The most arrays and maps around a value, for the encoder and the decoder. The content of an
/// enum's variant has a map around it.
const VALUE_DEPTH_MAX: usize = 2048;
/// The number of arrays and maps at which release 0.3.0 gives up. It does not count variants.
const RELEASED_NESTING: usize = 1024;

const CHANGED: &str = "a field reads back with another value: read it under its written name, \
                       and give an untagged enum a tag";

/// The [`Codec`] of serde's types.
///
/// Fields and variants are written by name, so a later version may reorder them, add variants, and
/// add fields with `#[serde(default)]`. A value is never dropped: a field that the type lacks is an
/// error, unless it is empty or in [`Machine::DROPPED_FIELDS`](super::Machine::DROPPED_FIELDS).
///
/// Values come back as serde described them, `Some(None)` and `skip_serializing_if` included. Serde
/// does not describe fields with `#[serde(skip)]`, nor the variant of an untagged enum. `encode`
/// fails for a value whose fields do not read back.
///
/// `decode` also reads the snapshot of `type Snapshot = Self`, for a
/// [`restore`](super::Machine::restore) of your own.
///
/// A value may be nested 2,048 levels deep, and a command 1,023. A deeper one is not encoded,
/// nor is one inside more than 8,192 `Some`s and newtypes, or a nil directly inside 256 `Some`s.
#[derive(Clone, Copy, Debug)]
pub struct MessagePack;

impl<T: Serialize + DeserializeOwned> Codec<T> for MessagePack {
    fn encode(value: &T) -> Result<Vec<u8>, BoxError> {
        let encoder = Encoder::new(Layout::Marked).write(value)?;
        if !encoder.has_fields && token::stamped_integer(&encoder.bytes).is_none() {
            return Ok(encoder.bytes);
        }
        with_readable_names(value, encoder.bytes, LEVELS_MAX, &mut Vec::new())
    }

    fn encode_for_log(value: &T, is_for_earlier: bool) -> Result<Encoded, BoxError> {
        if is_for_earlier {
            return as_earlier_releases(value);
        }
        let Encoder { bytes, mut names, has_extension, .. } =
            Encoder::new(Layout::Marked).collecting_names().write(value)?;
        let bytes = with_readable_names(value, bytes, RELEASED_NESTING, &mut names)?;
        Ok(Encoded { bytes, names, has_extension, version: Some(0) })
    }

    fn decode(bytes: &[u8]) -> Result<T, BoxError> {
        Input::of(bytes).decode(LEVELS_MAX)
    }
}

/// Returns the `bytes` of `value` once they have been decoded. A type that writes a field under
/// another name than it reads, as with `rename_all(serialize)`, gets the name that it reads.
/// The kind of an untagged enum's value stands for its variant, and is added to `names`. If that
/// value is a bare integer, it gets a stamp, so that no later release reads it as another kind.
fn with_readable_names<T: Serialize + DeserializeOwned>(
    value: &T,
    bytes: Vec<u8>,
    levels: usize,
    names: &mut Vec<u64>,
) -> Result<Vec<u8>, BoxError> {
    let mut input = Input::of(&bytes);
    let decoded = input.decode::<T>(levels);
    for at in std::mem::take(&mut input.window.get_mut().untagged) {
        let kind = Kind::of(bytes.split_at(at).1) as u64;
        if !names.contains(&kind) {
            names.push(kind);
        }
        if let Some(stamped) = token::stamped_integer(&bytes) {
            return with_readable_names(value, stamped, levels, &mut Vec::new());
        }
    }
    if !input.has_unknown.get() {
        let decoded = decoded?;
        let reread = || Input::of(&bytes).decode(levels).ok();
        if input.has_excused && compare(value, &decoded, reread).is_err() {
            return Err(CHANGED.into());
        }
        if input.has_other_bytes && misses_a_name(value, &decoded) {
            return Err(CHANGED.into());
        }
        drop(input);
        return Ok(bytes);
    }
    drop(decoded);
    drop(input);
    let check = |bytes: Vec<u8>| {
        let decode = || Input::of(&bytes).decode::<T>(levels);
        let compared = compare(value, &decode()?, || decode().ok());
        compared.map(|()| bytes).map_err(|_| CHANGED.into())
    };
    Input::translate::<T>(&bytes).and_then(check).or_else(|_| check(bytes))
}

/// Whether a field inside of serde's buffer was not read under its name, and took its default. A
/// type may also change a value on purpose as it reads it, but then it does so by position too.
fn misses_a_name<T: Serialize + DeserializeOwned>(value: &T, decoded: &T) -> bool {
    let by_position = || {
        let encoder = Encoder::new(Layout::Positional).write(value).ok();
        Input::of(&encoder.filter(|it| !it.has_skipped)?.bytes).decode::<T>(LEVELS_MAX).ok()
    };
    let by_name = || {
        Input::of(&Encoder::new(Layout::Marked).write(value).ok()?.bytes).decode(LEVELS_MAX).ok()
    };
    compare(value, decoded, by_name).is_err()
        && by_position().is_some_and(|it| compare(&it, decoded, by_name).is_err())
}

/// The bytes that release 0.6.0 gives a command. Its members drop the fields that they lack, and
/// know a retry in a session by its bytes.
fn as_earlier_releases<T: Serialize + DeserializeOwned>(value: &T) -> Result<Encoded, BoxError> {
    let write = |layout| Encoder::new(layout).write(value);
    let fills_all_fields = |encoder: &Encoder<'_>| {
        let mut input = Input::of(&encoder.bytes);
        input.decode::<T>(RELEASED_NESTING).map(|_| !input.lacks_field.get())
    };
    let mut encoder = write(Layout::Positional)?;
    let by_position = if encoder.has_skipped { Ok(false) } else { fills_all_fields(&encoder) };
    if !matches!(by_position, Ok(true)) {
        let named = write(Layout::Unmarked)?;
        match fills_all_fields(&named) {
            Ok(_) => encoder = named,
            Err(error) if encoder.has_skipped || by_position.is_err() => return Err(error),
            Err(_) => {}
        }
    }
    let Encoder { bytes, has_extension, .. } = encoder;
    Ok(Encoded { bytes, names: Vec::new(), has_extension, version: Some(0) })
}
