//! The encoding of messages and records: fields in order, big-endian, lists behind a `u32` count.
//!
//! Decoding copies byte strings, so a small part that is kept does not pin a large message.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::{Hash, MEMBERS_MAX, Member, Refusal, State};

pub(crate) type Checked<T = ()> = Result<T, Refusal>;

/// The format's version, which heads messages, records and anchors.
const VERSION: u8 = 1;

pub(crate) trait Wire: Sized {
    /// The longest list of these.
    const LIST_LENGTH: usize = MEMBERS_MAX;

    fn put(&self, out: &mut Vec<u8>);
    fn get(input: &mut &[u8]) -> Checked<Self>;
}

/// Implements [`Wire`] for a struct, from its fields in the order of the encoding.
macro_rules! wire_struct {
    ($name:ident { $($field:ident),* } $(, $length:expr)?) => {
        impl $crate::protocol::codec::Wire for $name {
            $(const LIST_LENGTH: usize = $length;)?

            fn put(&self, out: &mut Vec<u8>) {
                $($crate::protocol::codec::Wire::put(&self.$field, out);)*
            }

            fn get(input: &mut &[u8]) -> $crate::protocol::codec::Checked<Self> {
                Ok(Self { $($field: $crate::protocol::codec::Wire::get(input)?),* })
            }
        }
    };
}

/// Implements [`Wire`] for an enum: a byte for the variant, then its fields.
macro_rules! wire_enum {
    ($name:ident { $($tag:literal => $variant:ident { $($field:ident),* }),* $(,)? }) => {
        impl $crate::protocol::codec::Wire for $name {
            fn put(&self, out: &mut Vec<u8>) {
                match self {
                    $(Self::$variant { $($field),* } => {
                        out.push($tag);
                        $($crate::protocol::codec::Wire::put($field, out);)*
                    })*
                }
            }

            fn get(input: &mut &[u8]) -> $crate::protocol::codec::Checked<Self> {
                match $crate::protocol::codec::take(input)? {
                    $([$tag] => Ok(Self::$variant {
                        $($field: $crate::protocol::codec::Wire::get(input)?),*
                    }),)*
                    _ => Err($crate::Refusal::Malformed),
                }
            }
        }
    };
}

pub(crate) use {wire_enum, wire_struct};

/// Encodes a value behind the version and the cluster's id.
pub(crate) fn frame(cluster: u64, value: &impl Wire) -> Bytes {
    let mut out = vec![VERSION];
    cluster.put(&mut out);
    value.put(&mut out);
    out.into()
}

/// The inverse of [`frame`].
pub(crate) fn unframe<T: Wire>(cluster: u64, mut input: &[u8]) -> Checked<T> {
    Refusal::Malformed.unless(take(&mut input)? == [VERSION])?;
    Refusal::WrongCluster.unless(u64::get(&mut input)? == cluster)?;
    let value = T::get(&mut input)?;
    Refusal::Malformed.unless(input.is_empty())?;
    Ok(value)
}

pub(crate) fn take<const N: usize>(input: &mut &[u8]) -> Checked<[u8; N]> {
    let (head, rest) = input.split_first_chunk().ok_or(Refusal::Truncated)?;
    *input = rest;
    Ok(*head)
}

pub(crate) fn put_count(count: usize, out: &mut Vec<u8>) {
    out.extend(u32::try_from(count).unwrap_or(u32::MAX).to_be_bytes());
}

pub(crate) fn get_count(input: &mut &[u8], most: usize) -> Checked<usize> {
    let count = usize::try_from(u32::from_be_bytes(take(input)?)).ok();
    count.filter(|count| *count <= most).ok_or(Refusal::Oversized)
}

pub(crate) fn get_slice<'a>(input: &mut &'a [u8]) -> Checked<&'a [u8]> {
    let length = get_count(input, crate::MESSAGE_BYTES_MAX)?;
    input.split_off(..length).ok_or(Refusal::Truncated)
}

impl Wire for u64 {
    fn put(&self, out: &mut Vec<u8>) {
        out.extend(self.to_be_bytes());
    }

    fn get(input: &mut &[u8]) -> Checked<Self> {
        take(input).map(Self::from_be_bytes)
    }
}

impl Wire for Hash {
    fn put(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(self);
    }

    fn get(input: &mut &[u8]) -> Checked<Self> {
        take(input)
    }
}

impl Wire for Bytes {
    fn put(&self, out: &mut Vec<u8>) {
        put_count(self.len(), out);
        out.extend_from_slice(self);
    }

    fn get(input: &mut &[u8]) -> Checked<Self> {
        get_slice(input).map(Self::copy_from_slice)
    }
}

impl<T: Wire> Wire for Option<T> {
    fn put(&self, out: &mut Vec<u8>) {
        out.push(self.is_some().into());
        if let Some(value) = self {
            value.put(out);
        }
    }

    fn get(input: &mut &[u8]) -> Checked<Self> {
        match take(input)? {
            [0] => Ok(None),
            [1] => T::get(input).map(Some),
            _ => Err(Refusal::Malformed),
        }
    }
}

impl<T: Wire> Wire for Vec<T> {
    fn put(&self, out: &mut Vec<u8>) {
        put_count(self.len(), out);
        for item in self {
            item.put(out);
        }
    }

    fn get(input: &mut &[u8]) -> Checked<Self> {
        (0..get_count(input, T::LIST_LENGTH)?).map(|_| T::get(input)).collect()
    }
}

impl<A: Wire, B: Wire> Wire for (A, B) {
    const LIST_LENGTH: usize = A::LIST_LENGTH;

    fn put(&self, out: &mut Vec<u8>) {
        self.0.put(out);
        self.1.put(out);
    }

    fn get(input: &mut &[u8]) -> Checked<Self> {
        Ok((A::get(input)?, B::get(input)?))
    }
}

impl<T: Wire> Wire for BTreeMap<u64, T> {
    fn put(&self, out: &mut Vec<u8>) {
        put_count(self.len(), out);
        for (key, value) in self {
            key.put(out);
            value.put(out);
        }
    }

    fn get(input: &mut &[u8]) -> Checked<Self> {
        let count = get_count(input, T::LIST_LENGTH)?;
        let pairs: Vec<(u64, T)> = (0..count).map(|_| Wire::get(input)).collect::<Checked<_>>()?;
        Refusal::Malformed.unless(pairs.is_sorted_by(|a, b| a.0 < b.0))?;
        Ok(pairs.into_iter().collect())
    }
}

wire_struct!(Member { id, key, info });
wire_struct!(State { hash, bytes });
