//! `MessagePack` that decodes to the value that was encoded.
//!
//! `rmp-serde` loses information in two cases, which the adapters here repair. Every other value
//! has the bytes that `rmp-serde` gives it, as in earlier releases.
//!
//! - `Some(x)` is written as `x`, so `Some(())` and `Some(None)` would become `None`. A nil inside
//!   of `Some`s is written as an extension that counts them.
//! - The fields of commands and answers are written by position, so a field after a skipped one
//!   would take its place. A value that skips a field is written with the names of its fields, and
//!   so is a command whose positions do not read back into all of its fields.
//!
//! A state relies on no such rule: it is read back, and compared with the original.

mod compare;
mod decode;
mod encode;
mod state;

use serde::{Serialize, de::DeserializeOwned};

use self::encode::Encoded;
pub(super) use self::{
    encode::{Survey, to_vec},
    state::{Cloned, restore},
};
use super::{BoxError, Codec};

/// The extension type of a nil inside of `Some`s. Its one byte is their number.
const SOME_NIL: u8 = 0x51;
/// Precedes a state in the readable form: a byte that `MessagePack` never uses, and a version.
const READABLE_MARK: [u8; 2] = [0xc1, 1];
/// The most arrays and maps around a value, for the encoder and the decoder. The content of an
/// enum's variant has a map around it.
const VALUE_DEPTH_MAX: usize = 2048;
/// The number of arrays and maps at which release 0.3.0 gives up. It does not count variants.
const RELEASED_NESTING: usize = 1024;

/// The [`Codec`] of serde's types.
///
/// Structs are encoded by the order of their fields, and variants by name. So a later version may
/// add variants, and add fields at the end with `#[serde(default)]`. A member that cannot decode a
/// command ends with an error, and never skips it: upgrade all members before you propose one.
///
/// Values come back as serde described them, `Some(None)` and `skip_serializing_if` included. Serde
/// does not describe fields with `#[serde(skip)]`, nor the variant of an untagged enum.
///
/// The snapshot of `type Snapshot = Self` has the names of its fields instead. `decode` reads that
/// too, for a [`restore`](super::Machine::restore) of your own.
///
/// A value may be nested 2,048 levels deep, and a command 1,023. A deeper one is not encoded,
/// nor is one inside more than 8,192 `Some`s and newtypes, or a nil directly inside 256 `Some`s.
#[derive(Clone, Copy, Debug)]
pub struct MessagePack;

impl<T: Serialize + DeserializeOwned> Codec<T> for MessagePack {
    fn encode(value: &T) -> Result<Vec<u8>, BoxError> {
        Ok(to_vec(value, false)?.bytes)
    }

    fn encode_for_log(value: &T) -> Result<(Vec<u8>, bool, bool), BoxError> {
        let read = |it: &Encoded| decode::fills_all_fields::<T>(&mut &*it.bytes, RELEASED_NESTING);
        let encoded = to_vec(value, false)?;
        let by_position = read(&encoded);
        if matches!(by_position, Ok(true)) {
            return Ok((encoded.bytes, encoded.has_extension, true));
        }
        let named = to_vec(value, true)?;
        if read(&named).is_ok() {
            return Ok((named.bytes, named.has_extension, true));
        }
        // A member that cannot decode a command ends.
        if encoded.depth + 1 >= RELEASED_NESTING {
            by_position?;
        }
        Ok((encoded.bytes, encoded.has_extension, false))
    }

    fn decode(mut bytes: &[u8]) -> Result<T, BoxError> {
        if bytes.starts_with(&READABLE_MARK) {
            return restore(&mut bytes);
        }
        decode::within(&mut bytes, decode::LEVELS_MAX)
    }
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeMap, fmt::Debug, net::IpAddr};

    use serde::Deserialize;
    use serde_json::{Value, json};

    use super::*;
    use crate::machine::Form;

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Newtype(Option<()>);

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    enum Variants {
        Unit,
        Newtype(Option<Newtype>),
        Tuple(u8, Option<()>),
        Struct {
            #[serde(default, skip_serializing_if = "Option::is_none")]
            skipped: Option<u8>,
            #[serde(default)]
            later: Option<u8>,
        },
    }

    /// Serde buffers these before it knows their types.
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    #[serde(tag = "kind")]
    enum Buffered {
        Tagged {
            value: Option<Value>,
            #[serde(flatten)]
            rest: BTreeMap<String, Option<()>>,
        },
    }

    fn round_trip<T: Serialize + DeserializeOwned + PartialEq + Debug>(value: &T) -> Vec<u8> {
        let bytes = MessagePack::encode(value).unwrap();
        let mut streamed = Vec::new();
        Survey::of(value).unwrap().write(&mut streamed, value, Form::Positional).unwrap();
        assert_eq!(streamed, bytes);
        assert_eq!(restore::<T>(&mut &*bytes).unwrap(), *value);
        for length in 0..bytes.len() {
            assert!(restore::<T>(&mut &bytes[..length]).is_err(), "{value:?} cut at {length}");
        }
        assert!(restore::<T>(&mut &*[&*bytes, &[0]].concat()).is_err());
        bytes
    }

    #[test]
    fn nested_nils_and_skipped_fields_round_trip() {
        round_trip(&[None, Some(None), Some(Some(None)), Some(Some(Some(())))]);
        round_trip(&BTreeMap::from([(None, Some(Value::Null)), (Some(()), None)]));
        round_trip(&vec![
            Variants::Newtype(Some(Newtype(None))),
            Variants::Newtype(Some(Newtype(Some(())))),
            Variants::Tuple(1, Some(())),
            Variants::Struct { skipped: None, later: Some(2) },
        ]);
        let rest = [("a".into(), Some(())), ("b".into(), None)].into();
        round_trip(&Buffered::Tagged { value: Some(Value::Null), rest });
    }

    #[test]
    fn other_values_keep_their_released_bytes() {
        let value = (
            [Some(Variants::Unit), None, Some(Variants::Struct { skipped: Some(1), later: None })],
            json!({"a": [null, 1.5, -3, 0xd451, "text", true]}),
            (IpAddr::from([0xd4, SOME_NIL, 1, 1]), u128::MAX, i128::MIN, 'x', Some(vec![()])),
        );
        assert_eq!(round_trip(&value), rmp_serde::to_vec(&value).unwrap());
    }

    #[test]
    fn command_gets_names_if_positions_do_not_fill_its_fields() {
        #[derive(Debug, PartialEq, Serialize, Deserialize)]
        struct Limit {
            #[serde(default, skip_serializing)]
            cache: u8,
            #[serde(default)]
            limit: u8,
        }
        #[derive(Debug, PartialEq, Serialize, Deserialize)]
        enum Change {
            Nested(Vec<Limit>),
            Inline {
                #[serde(default, skip_serializing)]
                cache: u8,
                #[serde(default)]
                limit: u8,
            },
            Renamed {
                #[serde(alias = "old")]
                new: Vec<u8>,
            },
        }
        let nested = Change::Nested(vec![Limit { cache: 0, limit: 40 }]);
        let inline = Change::Inline { cache: 0, limit: 40 };
        for (command, is_named) in
            [(nested, true), (inline, true), (Change::Renamed { new: vec![1] }, false)]
        {
            let (bytes, _, is_decoded) = MessagePack::encode_for_log(&command).unwrap();
            assert!(is_decoded && rmp_serde::from_slice::<Change>(&bytes).unwrap() == command);
            assert_eq!(bytes != rmp_serde::to_vec(&command).unwrap(), is_named);
        }
    }

    #[derive(Serialize, Deserialize)]
    enum Chain {
        End(Option<()>),
        Newtype(Box<Self>),
        Struct { next: Box<Self> },
    }

    #[test]
    fn deepest_value_that_is_written_is_read() {
        fn check<T: Serialize + DeserializeOwned>(leaf: T, wraps: usize, wrap: fn(T) -> T) {
            let deepest = (0..wraps).fold(leaf, |value, _| wrap(value));
            let bytes = to_vec(&deepest, false).unwrap().bytes;
            assert!(restore::<T>(&mut &*bytes).is_ok());
            assert!(restore::<serde::de::IgnoredAny>(&mut &*bytes).is_ok());
            assert!(
                to_vec(&wrap(deepest), false).is_err_and(|it| it.is::<crate::machine::TooDeep>())
            );
        }
        let checks = || {
            let end = || Chain::End(Some(()));
            let list = |it| Value::Array(vec![it]);
            check(Value::Null, VALUE_DEPTH_MAX, list);
            check(end(), VALUE_DEPTH_MAX - 1, |it| Chain::Newtype(it.into()));
            check(end(), VALUE_DEPTH_MAX / 2 - 1, |it| Chain::Struct { next: it.into() });
            let command = (1..RELEASED_NESTING).fold(Value::Null, |it, _| list(it));
            assert!(MessagePack::encode_for_log(&command).is_ok());
            assert!(MessagePack::encode_for_log(&list(command)).is_err());
        };
        crate::jobs::machine_thread("test").spawn(checks).unwrap().join().unwrap();
    }

    #[derive(Serialize)]
    struct Link(Option<Box<Self>>);

    #[test]
    fn chain_without_levels_is_too_deep_too() {
        let check = || {
            for (length, is_too_deep) in [(255, false), (256, true), (1_000_000, true)] {
                let chain = (0..length).fold(Link(None), |it, _| Link(Some(it.into())));
                let error = Survey::of(&chain).err();
                assert_eq!(
                    error.map(|it| it.is::<crate::machine::TooDeep>()),
                    is_too_deep.then_some(true)
                );
                let _ = Box::leak(Box::new(chain));
            }
        };
        crate::jobs::machine_thread("test").spawn(check).unwrap().join().unwrap();
    }

    #[test]
    fn values_without_a_field_are_counted() {
        #[derive(Deserialize)]
        struct Fewer {
            kept: u8,
        }
        let bytes = MessagePack::encode(&json!({"a": {"b": 1}, "kept": 2, "c": 3})).unwrap();
        let (state, ignored) = decode::state_from_read::<Fewer>(&mut &*bytes).unwrap();
        assert_eq!((state.kept, ignored), (2, 2));
    }

    #[test]
    fn readable_form_matches_its_fixture_and_is_refused_by_earlier_releases() {
        #[derive(Debug, PartialEq, Serialize, Deserialize)]
        struct Host {
            address: IpAddr,
            flag: Option<()>,
        }
        let fixture = include_bytes!("../../../testdata/readable-state");
        let state = Host { address: [10, 0, 0, 1].into(), flag: Some(()) };
        let mut bytes = Vec::new();
        Survey::of(&state).unwrap().write(&mut bytes, &state, Form::Readable).unwrap();
        assert_eq!(bytes, fixture);
        assert_eq!(<MessagePack as Codec<Host>>::decode(fixture).unwrap(), state);
        assert!(rmp_serde::from_slice::<serde::de::IgnoredAny>(fixture).is_err());
        bytes[1] += 1;
        assert!(restore::<Host>(&mut &*bytes).unwrap_err().to_string().contains("later release"));
    }

    #[test]
    fn earlier_releases_refuse_the_extension() {
        let encoded = to_vec(&Some(Value::Null), false).unwrap();
        assert!(encoded.has_extension);
        assert!(rmp_serde::from_slice::<Option<Value>>(&encoded.bytes).is_err());
    }
}
