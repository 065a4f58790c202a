//! The errors for keys and encrypted files.

use std::io;

pub(crate) type Result<T, E = Error> = std::result::Result<T, E>;

/// The reason why a key or an encrypted file is rejected. Offsets are those of the encrypted file.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The disk, or the system's generator.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// A key file cannot be used. The text never holds a part of a key.
    #[error("{0}")]
    Key(String),
    /// The file does not begin as an age file.
    #[error("the file is not encrypted")]
    NotEncrypted,
    /// The file is of another version of age.
    #[error("the file is of another version of the age format than v1")]
    UnknownVersion,
    /// The header breaks the format's rules.
    #[error("the header of the encrypted file is damaged: {0}")]
    Header(&'static str),
    /// The ASCII armor breaks its rules.
    #[error("the armor of the encrypted file is damaged in line {line}: {what}")]
    Armor {
        /// The line's number.
        line: u64,
        /// A description of the problem.
        what: &'static str,
    },
    /// The file has only recipients that are not supported.
    #[error(
        "the file was encrypted to a passphrase or to a key that is not post-quantum: decrypt it \
         with `age --decrypt` first"
    )]
    ClassicalRecipient,
    /// No private key opens a stanza.
    #[error("wrong key: the file was encrypted to another one, or its header was altered")]
    WrongKey,
    /// The header's MAC is wrong.
    #[error("the header of the encrypted file was altered")]
    HeaderAltered,
    /// The file ends too early.
    #[error("the encrypted file is cut short: it ends at offset {0}")]
    Truncated(u64),
    /// The last chunk fails. A cut inside a chunk and a change look the same.
    #[error("the encrypted file is cut short, or its last chunk at offset {0} was altered")]
    BadEnd(u64),
    /// A chunk fails.
    #[error("the encrypted file was altered in the chunk at offset {0}")]
    Altered(u64),
    /// A chunk is authentic, and belongs elsewhere.
    #[error("the encrypted file is out of order: chunk {found} stands in place of {expected}")]
    Reordered {
        /// The number that belongs there.
        expected: u64,
        /// The number that it has.
        found: u64,
    },
    /// The final chunk is not the file's end.
    #[error("the encrypted file was altered: bytes follow its end at offset {0}")]
    Extended(u64),
    /// The library refused an operation, as it does for an invalid public key.
    #[error("a cryptographic operation failed: the key may be invalid")]
    Cryptography,
}

impl From<aws_lc_rs::error::Unspecified> for Error {
    fn from(_: aws_lc_rs::error::Unspecified) -> Self {
        Self::Cryptography
    }
}

impl From<Error> for io::Error {
    fn from(error: Error) -> Self {
        if let Error::Io(error) = error { error } else { Self::other(error) }
    }
}
