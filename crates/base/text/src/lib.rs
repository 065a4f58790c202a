//! Text as people save and type it. Every reader of a file that an operator writes uses this crate.
//!
//! | Module | Holds |
//! |---|---|
//! | `encoding` | [`decode`], [`decode_lossy`] and [`LineDecoder`]: UTF-8, UTF-16 and line ends |
//! | `kind` | [`FileKind`], which names a file that was given in place of another |
//! | `private_keys` | finding private keys in arguments, and hiding them in messages |
//! | `scheme` | telling a URL from a local path |
//!
//! It opens no file, and does not interpret the text.

mod encoding;
mod kind;
mod private_keys;
mod scheme;

pub use encoding::{LineDecoder, TextError, decode, decode_lossy};
pub use kind::FileKind;
pub use private_keys::{has_private_key, hide_private_keys};
pub use scheme::{check_local_path, split_scheme};
