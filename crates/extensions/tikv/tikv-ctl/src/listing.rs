//! Shows the keys in PD's responses.

use quorate_cli_common::go;
use quorate_tikv_txn::memcomparable;

/// The key of a boundary in PD's form, quoted. Any other text is shown as it is.
pub(crate) fn key_text(boundary: &str) -> String {
    if boundary.is_empty() {
        return go::quoted_visibly(b"");
    }
    let byte = |digits| u8::from_str_radix(str::from_utf8(digits).ok()?, 16).ok();
    let encoded: Option<Vec<u8>> = boundary.as_bytes().chunks(2).map(byte).collect();
    let Some(bound) = encoded else { return boundary.to_owned() };
    let plain = || format!("raw {}", go::quoted_visibly(&bound));
    memcomparable::decode(&bound).map_or_else(plain, |key| go::quoted_visibly(&key))
}
