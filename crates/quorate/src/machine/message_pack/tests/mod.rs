use std::{collections::BTreeMap, fmt::Debug, net::IpAddr};

use serde::Deserialize;
use serde_json::{Value, json};

use super::*;
use crate::machine::{TooDeep, dropping};

mod releases;
mod siblings;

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

fn to_vec(value: &impl Serialize, layout: Layout) -> Result<Vec<u8>, BoxError> {
    Encoder::new(layout).write(value).map(|it| it.bytes)
}

fn decode<T: Serialize + DeserializeOwned>(bytes: &[u8]) -> Result<T, BoxError> {
    MessagePack::decode(bytes)
}

/// Whether `T` takes `value` as a command, which must be so for a snapshot too.
fn reads<T: Serialize + DeserializeOwned>(value: &impl Serialize) -> bool {
    let bytes = to_vec(value, Layout::Marked).unwrap();
    let is_read = decode::<T>(&bytes).is_ok();
    assert_eq!(restore::<T>(&mut &*bytes).is_ok(), is_read);
    assert!(!dropping::take_loss());
    is_read
}

fn round_trip<T: Serialize + DeserializeOwned + PartialEq + Debug>(value: &T) -> Vec<u8> {
    let bytes = MessagePack::encode(value).unwrap();
    let mut streamed = Vec::new();
    Encoder::new(Layout::Marked).streaming(&mut streamed).write(value).unwrap();
    assert_eq!(streamed, bytes);
    assert_eq!(restore::<T>(&mut &*bytes).unwrap(), *value);
    assert_eq!(decode::<T>(&bytes).unwrap(), *value);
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
fn earlier_releases_read_the_marks_and_get_their_own_bytes() {
    let value = (
        [31, 32, 255, 256, 65_536].map(|length| "x".repeat(length)),
        [15, 16, 65_536].map(|length| vec![0_u8; length]),
        [Some(Variants::Unit), None, Some(Variants::Struct { skipped: Some(1), later: None })],
        json!({"a": [null, 1.5, -3, 0xd451, "text", true]}),
        (IpAddr::from([0xd4, SOME_NIL, 1, 1]), u128::MAX, i128::MIN, 'x', Some(vec![()])),
    );
    let marked = MessagePack::encode(&value).unwrap();
    assert_eq!(value, rmp_serde::from_slice(&marked).unwrap());
    assert_eq!(value, restore(&mut &*marked).unwrap());
    let for_earlier = MessagePack::encode_for_log(&value, true).unwrap().bytes;
    assert_eq!(for_earlier, rmp_serde::to_vec(&value).unwrap());
    let flattened = Buffered::Tagged { value: None, rest: [("a".into(), None)].into() };
    let value = (value, flattened);
    assert_eq!(to_vec(&value, Layout::Unmarked).unwrap(), rmp_serde::to_vec_named(&value).unwrap());
}

#[test]
fn command_for_an_earlier_release_gets_names_if_positions_do_not_fill_its_fields() {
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
        let bytes = MessagePack::encode_for_log(&command, true).unwrap().bytes;
        assert_eq!(rmp_serde::from_slice::<Change>(&bytes).unwrap(), command);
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
        let bytes = to_vec(&deepest, Layout::Marked).unwrap();
        assert!(restore::<T>(&mut &*bytes).is_ok());
        assert!(to_vec(&wrap(deepest), Layout::Marked).is_err_and(|it| it.is::<TooDeep>()));
    }
    let checks = || {
        let end = || Chain::End(Some(()));
        let list = |it| Value::Array(vec![it]);
        check(Value::Null, VALUE_DEPTH_MAX, list);
        check(end(), VALUE_DEPTH_MAX - 1, |it| Chain::Newtype(it.into()));
        check(end(), VALUE_DEPTH_MAX / 2 - 1, |it| Chain::Struct { next: it.into() });
        let command = (1..RELEASED_NESTING).fold(Value::Null, |it, _| list(it));
        assert!(MessagePack::encode_for_log(&command, false).is_ok());
        assert!(MessagePack::encode_for_log(&list(command), false).is_err());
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
            assert_eq!(error.map(|it| it.is::<TooDeep>()), is_too_deep.then_some(true));
            let _ = Box::leak(Box::new(chain));
        }
    };
    crate::jobs::machine_thread("test").spawn(check).unwrap().join().unwrap();
}

#[derive(Debug, Default, Serialize, Deserialize)]
struct Fewer {
    kept: u8,
}

#[derive(Default, Serialize, Deserialize)]
struct More<T> {
    kept: u8,
    added: T,
}

#[derive(Serialize, Deserialize)]
#[serde(tag = "kind")]
enum Tagged<T> {
    Only(T),
}

#[derive(Serialize, Deserialize)]
struct Flat<T> {
    #[serde(flatten)]
    inner: T,
}

#[test]
fn only_an_empty_or_listed_value_is_dropped() {
    fn is_dropped<T: Serialize>(added: T) -> bool {
        let more = More { kept: 1, added };
        let check = || {
            let is_read = reads::<Fewer>(&more);
            assert_eq!(reads::<Tagged<Fewer>>(&Tagged::Only(&more)), is_read);
            assert_eq!(reads::<Flat<Fewer>>(&Flat { inner: &more }), is_read);
            is_read
        };
        assert!(dropping::allowing(&["added"], check));
        check()
    }
    assert!(is_dropped(None::<u8>) && is_dropped(0) && is_dropped(0.0) && is_dropped(false));
    assert!(is_dropped("") && is_dropped([0; 0]) && is_dropped(BTreeMap::<u8, u8>::new()));
    assert!(is_dropped(More::<More<String>>::default()));
    assert!(!is_dropped(1) && !is_dropped(true) && !is_dropped("a") && !is_dropped(-0.0));
    assert!(!is_dropped(Some(0)) && !is_dropped(Some(false)) && !is_dropped(Some(())));
    assert!(!is_dropped(vec![0]) && !is_dropped(BTreeMap::from([("ada", 0)])));
    assert!(!is_dropped(BTreeMap::from([(0, 0)])) && !is_dropped(Variants::Unit));
    assert!(!is_dropped(More { kept: 0, added: Some(0) }) && !is_dropped(Some(Fewer::default())));
    let entries = BTreeMap::from([("kept", 1), ("ada", 0)]);
    assert!(!reads::<Fewer>(&Flat { inner: entries }));
}

#[test]
fn alias_and_written_only_field_drop_nothing() {
    #[derive(Serialize, Deserialize)]
    #[serde(tag = "type")]
    struct Aliased {
        kept: u8,
        #[serde(alias = "added")]
        renamed: u8,
    }
    let more = More { kept: 1, added: 2 };
    assert!(reads::<Aliased>(&more) && reads::<Flat<Aliased>>(&Flat { inner: &more }));
    assert!(reads::<Aliased>(&Aliased { kept: 1, renamed: 2 }));
}

#[test]
fn bytes_of_an_earlier_release_lose_a_value_with_a_notice() {
    fn loses<T: Serialize + DeserializeOwned>(value: &impl Serialize) -> bool {
        let bytes = rmp_serde::to_vec_named(value).unwrap();
        decode::<T>(&bytes).unwrap();
        let has_lost = dropping::take_loss();
        restore::<T>(&mut &*bytes).unwrap();
        assert_eq!(dropping::take_loss(), has_lost);
        has_lost
    }
    let more = More { kept: 1, added: 2 };
    assert!(loses::<Fewer>(&more) && loses::<Tagged<Fewer>>(&Tagged::Only(&more)));
    assert!(!loses::<Fewer>(&More { kept: 1, added: 0 }));
    assert!(!loses::<Tagged<More<u8>>>(&Tagged::Only(&more)));
}

#[test]
fn fields_get_the_names_under_which_they_are_read() {
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    #[serde(rename_all(serialize = "camelCase"))]
    struct Till {
        #[serde(default, skip_serializing_if = "Option::is_none")]
        name: Option<u8>,
        #[serde(default = "five")]
        paid_in: u8,
        #[serde(default, rename(serialize = "Spent"))]
        paid_out: u8,
    }
    fn five() -> u8 {
        5
    }
    for (paid_in, paid_out) in [(0, 0), (1, 2)] {
        let till = Till { name: None, paid_in, paid_out };
        let bytes = MessagePack::encode(&till).unwrap();
        let names: Value = rmp_serde::from_slice(&bytes).unwrap();
        assert_eq!(names, json!({"paid_in": paid_in, "paid_out": paid_out}));
    }
    for (paid_in, paid_out, cause) in [(5, 1, "`Spent`"), (1, 0, CHANGED), (0, 0, CHANGED)] {
        let buffered = Tagged::Only(Till { name: Some(1), paid_in, paid_out });
        let refusal = MessagePack::encode(&buffered).unwrap_err().to_string();
        assert!(refusal.contains(cause), "{refusal}");
    }
}

#[test]
fn names_tell_what_a_peer_has_not_seen() {
    fn names<T: Serialize + DeserializeOwned>(command: &T) -> Vec<u64> {
        MessagePack::encode_for_log(command, false).unwrap().names
    }
    #[derive(Serialize, Deserialize)]
    #[serde(tag = "kind")]
    enum Twins {
        First { note: Option<u8> },
        Second { note: Option<u8> },
    }
    let first = |note| names(&Twins::First { note });
    assert_eq!(first(Some(0)), first(Some(7)));
    for unseen in [first(None), names(&Twins::Second { note: Some(7) })] {
        assert!(first(Some(7)).iter().any(|it| !unseen.contains(it)));
    }
    assert!(names(&(1, "a".to_owned())).is_empty() && !names(&Variants::Unit).is_empty());
}

#[test]
fn marked_form_matches_its_fixture() {
    let value = More {
        kept: 1,
        added: (Flat { inner: More { kept: 0, added: Some(0) } }, json!({"a": 1})),
    };
    let fixture = include_bytes!("../../../../testdata/marked-fields");
    assert_eq!(MessagePack::encode(&value).unwrap(), fixture);
    assert!(decode::<Fewer>(fixture).unwrap_err().to_string().contains("`added`"));
}

#[test]
fn stamps_have_their_documented_bytes_and_earlier_releases_read_them() {
    fn check<T: Serialize + DeserializeOwned + PartialEq + Debug>(value: &T, start: &[u8]) {
        let bytes = round_trip(value);
        assert!(bytes.starts_with(start) && token::is_marked(&bytes), "{bytes:x?}");
        assert_eq!(rmp_serde::from_slice::<T>(&bytes).unwrap(), *value);
        assert!(!token::is_marked(&rmp_serde::to_vec_named(value).unwrap()));
    }
    check(&vec![7], &[0xdc, 0, 1, 7]);
    check(&vec![7; 16], &[0xdd, 0, 0, 0, 16, 7]);
    check(&Variants::Tuple(1, None), &[0xde, 0, 1, 0xa5]);
    check(&(0..16).zip(0..).collect::<BTreeMap<u8, u8>>(), &[0xdf, 0, 0, 0, 16]);
    assert_eq!(round_trip(&7), [7]);
}

#[test]
fn readable_form_is_read_from_its_fixture_and_is_refused_by_earlier_releases() {
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Host {
        address: IpAddr,
        flag: Option<()>,
    }
    let fixture = include_bytes!("../../../../testdata/readable-state");
    let state = Host { address: [10, 0, 0, 1].into(), flag: Some(()) };
    let mut bytes = to_vec(&state, Layout::Readable).unwrap();
    assert_eq!(decode::<Host>(&bytes).unwrap(), state);
    assert_eq!(<MessagePack as Codec<Host>>::decode(fixture).unwrap(), state);
    assert!(rmp_serde::from_slice::<serde::de::IgnoredAny>(fixture).is_err());
    bytes[1] += 1;
    assert!(restore::<Host>(&mut &*bytes).unwrap_err().to_string().contains("later release"));
}

#[test]
fn earlier_releases_refuse_the_extension() {
    let encoded = MessagePack::encode_for_log(&Some(Value::Null), false).unwrap();
    assert!(encoded.has_extension);
    assert!(rmp_serde::from_slice::<Option<Value>>(&encoded.bytes).is_err());
}

#[test]
fn wide_state_is_not_too_deep_and_is_streamed_in_pieces() {
    struct Pieces(Vec<usize>);
    impl std::io::Write for Pieces {
        fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
            self.0.push(bytes.len());
            Ok(bytes.len())
        }

        fn flush(&mut self) -> std::io::Result<()> {
            Ok(())
        }
    }
    let unmeasured = Flat { inner: BTreeMap::from([("key", 1)]) };
    let state = (unmeasured, vec![Some("0123456789"); 20_000]);
    let mut pieces = Pieces(Vec::new());
    Encoder::new(Layout::Marked).streaming(&mut pieces).write(&state).unwrap();
    assert!(pieces.0.len() == 4 && pieces.0.iter().all(|it| *it < 65 << 10), "{:?}", pieces.0);
}

#[test]
fn deep_tree_has_few_paths() {
    #[derive(Serialize)]
    struct Link {
        next: Option<Box<Self>>,
    }
    let chain = (0..100).fold(Link { next: None }, |it, _| Link { next: Some(it.into()) });
    let mut tally = tally::Tally::new();
    tally.feed(&to_vec(&chain, Layout::Marked).unwrap());
    assert_eq!(tally.paths.len(), 12);
}
