//! The encodings of commands and answers.

use super::BoxError;
use crate::Error;

/// An encoding of commands or answers of type `T`. The library has [`RawBytes`], and `MessagePack`
/// with the feature `serde`.
pub trait Codec<T> {
    /// Encodes a value. A command that is retried in a session must get the same bytes.
    fn encode(value: &T) -> Result<Vec<u8>, BoxError>;

    /// Decodes the value that `encode` was given.
    fn decode(bytes: &[u8]) -> Result<T, BoxError>;

    /// As `encode`, whether members of release 0.1.4 would end at these bytes, and whether they
    /// have been decoded.
    #[doc(hidden)]
    fn encode_for_log(value: &T) -> Result<(Vec<u8>, bool, bool), BoxError> {
        Ok((Self::encode(value)?, false, false))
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
#[derive(Debug)]
pub(crate) struct Encoded {
    pub(crate) bytes: Vec<u8>,
    /// Whether members of release 0.1.4 would end at it.
    pub(crate) has_extension: bool,
    /// The version that it needs, if the bytes are known to decode.
    pub(crate) version: Option<u32>,
}

pub(crate) fn encode_command<C: Codec<T>, T>(command: &T) -> Result<Encoded, Error> {
    let (bytes, has_extension, is_decoded) = C::encode_for_log(command).map_err(|error| {
        tracing::debug!(%error, "a command is refused");
        Error::Invalid("the command cannot be serialized")
    })?;
    Ok(Encoded { bytes, has_extension, version: is_decoded.then_some(0) })
}

/// Decodes a committed command.
pub(crate) fn decode_command<C: Codec<T>, T>(index: u64, command: &[u8]) -> Result<T, BoxError> {
    let advice = "and may need a later version of this program";
    C::decode(command)
        .map_err(|error| format!("command {index} cannot be decoded, {advice}: {error}").into())
}
