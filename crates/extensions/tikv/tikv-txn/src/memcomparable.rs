//! The key encoding by which TiKV's transactional and API V2 clients route.
//!
//! A key is cut into groups of eight bytes; the last group has fewer, and is padded with zeros.
//! Each group is followed by 255 less its padding. The encoding keeps the order of keys, and no
//! encoded key is a prefix of another, so a timestamp can follow it.

const GROUP_BYTES: usize = 8;

/// A group with its marker.
pub(crate) const UNIT_BYTES: usize = GROUP_BYTES + 1;

/// The marker of a group without padding.
const FULL: u8 = 0xFF;

/// The encoded form of `key`.
pub fn encode(key: &[u8]) -> Vec<u8> {
    let (groups, rest) = key.as_chunks::<GROUP_BYTES>();
    let mut encoded = Vec::with_capacity((groups.len() + 1) * UNIT_BYTES);
    for group in groups {
        encoded.extend_from_slice(group);
        encoded.push(FULL);
    }
    encoded.extend_from_slice(rest);
    let padding = GROUP_BYTES - rest.len();
    encoded.resize(encoded.len() + padding, 0);
    encoded.push(FULL - u8::try_from(padding).unwrap_or_default());
    encoded
}

/// The key that [`encode`] turns into exactly `encoded`, if there is one.
pub fn decode(encoded: &[u8]) -> Option<Vec<u8>> {
    let ([full @ .., [last @ .., marker]], []) = encoded.as_chunks::<UNIT_BYTES>() else {
        return None;
    };
    let (rest, padding) = last.split_at(GROUP_BYTES.checked_sub(usize::from(FULL - marker))?);
    // With spare capacity, turning it into `Bytes` would take a second allocation.
    let mut key = Vec::with_capacity(full.len() * GROUP_BYTES + rest.len());
    for unit in full {
        let [group @ .., FULL] = unit else { return None };
        key.extend_from_slice(group);
    }
    key.extend_from_slice(rest);
    (!padding.is_empty() && padding.iter().all(|byte| *byte == 0)).then_some(key)
}

/// The groups of `bytes`, up to the first that no full marker follows.
fn leading_groups(bytes: &[u8]) -> Vec<u8> {
    let mut key = Vec::new();
    for unit in bytes.chunks(UNIT_BYTES) {
        key.extend(unit.iter().take(GROUP_BYTES));
        if unit.get(GROUP_BYTES) != Some(&FULL) {
            break;
        }
    }
    key
}

/// An encoded key at or shortly before `bytes`; empty if there is none.
pub fn floor(bytes: &[u8]) -> Vec<u8> {
    let mut key = leading_groups(bytes);
    loop {
        let encoded = encode(&key);
        if encoded.as_slice() <= bytes {
            return encoded;
        }
        if key.pop().is_none() {
            return Vec::new();
        }
    }
}

/// The least encoded key at or above `bytes`. Both divide the encoded keys in the same place.
pub fn ceiling(bytes: &[u8]) -> Vec<u8> {
    let mut key = leading_groups(bytes);
    let zeros = key.iter().rev().take(GROUP_BYTES).take_while(|byte| **byte == 0).count();
    key.truncate(key.len() - zeros);
    loop {
        let encoded = encode(&key);
        if encoded.as_slice() >= bytes {
            return encoded;
        }
        key.push(0);
    }
}

/// `bytes` up to the end of the encoded key with which they begin; all of them if there is none.
/// A region may begin there, since that separates no key from its versions.
pub fn without_suffix(bytes: &[u8]) -> &[u8] {
    let full = bytes.chunks(UNIT_BYTES).take_while(|unit| unit.get(GROUP_BYTES) == Some(&FULL));
    let key = bytes.get(..(full.count() + 1) * UNIT_BYTES);
    key.filter(|key| decode(key).is_some()).unwrap_or(bytes)
}
