//! A hash of a stream's value that depends on no order of items, entries or fields.
//!
//! Unlike a tally, it keeps each struct apart from the others. If a decoded value has the digest of
//! its input, nothing was lost, so no rule of an audit can refuse a program's own values.

use super::token::{self, Token, mix};

/// An array or a map whose parts are being added up.
struct Open {
    /// The keys and values that are still to come.
    left: usize,
    is_map: bool,
    key: u64,
    sum: u64,
}

#[derive(Default)]
pub(super) struct Digest {
    open: Vec<Open>,
    /// That of the last value that is complete.
    pub(super) whole: u64,
}

impl Digest {
    /// Adds the next token. No mark counts, since whichever entry of a map comes first may be
    /// marked as a tag.
    pub(super) fn take(&mut self, token: Token<'_>, bytes: &[u8]) {
        let open = |left, is_map| Open { left, is_map, key: 0, sum: u64::from(is_map) };
        let mut hash = match token {
            Token::Array(items @ 1..) => return self.open.push(open(items, false)),
            Token::Map(entries @ 1..) => {
                return self.open.push(open(entries.saturating_mul(2), true));
            }
            Token::Text(text) | Token::Field { name: text, .. } => !token::hash(text),
            Token::Array(_) | Token::Map(_) | Token::Scalar { .. } => token::hash(bytes),
        };
        while let Some(open) = self.open.last_mut() {
            open.left -= 1;
            if open.is_map && !open.left.is_multiple_of(2) {
                open.key = hash;
                return;
            }
            open.sum = open.sum.wrapping_add(token::scatter(mix(token::scatter(open.key), hash)));
            let Some(whole) = self.open.pop_if(|it| it.left == 0) else { return };
            hash = whole.sum;
        }
        self.whole = hash;
    }
}
