//! The encodings of commands and answers.

use super::{BoxError, Machine, dropping};
use crate::{Error, causes::with_cause};

/// An encoding of commands or answers of type `T`. The library has [`RawBytes`], and `MessagePack`
/// with the feature `serde`.
pub trait Codec<T> {
    /// Encodes a value. A command that is retried in a session must get the same bytes.
    fn encode(value: &T) -> Result<Vec<u8>, BoxError>;

    /// Decodes the value that `encode` was given.
    fn decode(bytes: &[u8]) -> Result<T, BoxError>;

    /// As `encode`, for a command. `is_for_earlier` asks for the bytes of release 0.6.0.
    #[doc(hidden)]
    fn encode_for_log(value: &T, _is_for_earlier: bool) -> Result<Encoded, BoxError> {
        Self::encode(value).map(Encoded::of)
    }
}

/// The [`Codec`] that leaves bytes as they are.
#[derive(Clone, Copy, Debug)]
pub struct RawBytes;

impl Codec<Vec<u8>> for RawBytes {
    fn encode(value: &Vec<u8>) -> Result<Vec<u8>, BoxError> {
        Ok(value.clone())
    }

    fn decode(bytes: &[u8]) -> Result<Vec<u8>, BoxError> {
        Ok(bytes.to_vec())
    }
}

/// A command as the log holds it.
#[derive(Clone, Debug)]
#[allow(unnameable_types, reason = "only the library's codecs make one")]
pub struct Encoded {
    pub(crate) bytes: Vec<u8>,
    /// Identifies its fields and variants, which the peers' programs must know.
    pub(crate) names: Vec<u64>,
    /// Whether members of release 0.1.4 would end at it.
    pub(crate) has_extension: bool,
    /// The version that it needs, if the bytes are known to decode.
    pub(crate) version: Option<u32>,
}

impl Encoded {
    /// A command of which nothing else is known.
    pub(crate) fn of(bytes: Vec<u8>) -> Self {
        Self { bytes, names: Vec::new(), has_extension: false, version: None }
    }
}

pub(crate) fn encode_command<M: Machine>(
    command: &M::Command,
    is_for_earlier: bool,
) -> Result<Encoded, Error> {
    let encode = || M::Codec::encode_for_log(command, is_for_earlier);
    dropping::allowing(M::DROPPED_FIELDS, encode).map_err(|error| {
        Error::Invalid(with_cause("the command cannot be serialized, or does not read back", error))
    })
}

/// Encodes an answer of `M`.
pub(super) fn encode<M: Machine>(answer: &M::Answer) -> Result<Vec<u8>, BoxError> {
    dropping::allowing(M::DROPPED_FIELDS, || M::Codec::encode(answer))
}

/// Decodes a command or an answer of `M`.
pub(super) fn decode<M: Machine<Codec: Codec<T>>, T>(bytes: &[u8]) -> Result<T, BoxError> {
    dropping::allowing(M::DROPPED_FIELDS, || <M::Codec as Codec<T>>::decode(bytes))
}

/// Decodes a committed command.
pub(super) fn decode_command<M: Machine>(
    index: u64,
    command: &[u8],
) -> Result<M::Command, BoxError> {
    let advice = "and may need another version of this program";
    decode::<M, M::Command>(command)
        .map_err(|error| format!("command {index} cannot be decoded, {advice}: {error}").into())
}
