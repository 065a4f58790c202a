use std::collections::{BTreeMap, HashMap, HashSet};

use serde::ser::SerializeStruct;
use serde_json::json;

use super::*;

fn difference<T: Serialize>(original: T, copy: T) -> Option<String> {
    // As in a read-back, one is on the heap and one on the stack.
    let pair = (Box::new(original), copy);
    compare(&*pair.0, &pair.1, || None).err().map(|error| error.to_string())
}

#[derive(Serialize)]
struct Wrapper<T> {
    same: u8,
    content: T,
}

#[derive(Serialize)]
struct Unit;

#[derive(Serialize)]
struct Newtype(u8);

#[derive(Serialize)]
enum Tagged {
    First,
    Second,
    Newtype(u8),
    Tuple(u8, u8),
    Struct { a: u8 },
}

#[derive(Serialize)]
#[serde(untagged)]
#[allow(clippy::option_option, reason = "nested options are under test")]
enum Any {
    Unit(()),
    UnitStruct(Unit),
    Option(Option<Option<u8>>),
    Bool(bool),
    Char(char),
    U8(u8),
    I8(i8),
    U64(u64),
    U128(u128),
    F32(f32),
    F64(f64),
    Str(&'static str),
    Bytes(&'static std::ffi::CStr),
    Newtype(Newtype),
    Tuple(u8, u8),
    A { a: u8 },
    B { b: u8 },
    Tagged(Tagged),
    Map(BTreeMap<u8, u8>),
    Sets(Vec<Vec<u8>>),
    Json(serde_json::Value),
}

#[test]
fn values_that_serde_tells_apart_differ() {
    let values = || {
        let mut all = vec![Any::Unit(()), Any::UnitStruct(Unit), Any::Newtype(Newtype(0))];
        all.extend([None, Some(None), Some(Some(0)), Some(Some(1))].map(Any::Option));
        all.extend([Any::Bool(false), Any::Bool(true), Any::Char('a'), Any::Char('b')]);
        all.extend([Any::U8(0), Any::U8(1), Any::I8(0), Any::U64(0), Any::U128(0), Any::F32(0.0)]);
        all.extend([0.0, -0.0, f64::NAN].map(Any::F64));
        all.extend(["", "\0", "a", "ab", "ba", "eight by", "eight bz"].map(Any::Str));
        all.extend([c"a", c"b"].map(Any::Bytes));
        all.extend([Any::Tuple(0, 1), Any::Tuple(1, 0), Any::A { a: 0 }, Any::A { a: 1 }]);
        all.push(Any::B { b: 0 });
        all.extend([Tagged::First, Tagged::Second, Tagged::Newtype(0)].map(Any::Tagged));
        all.extend([Tagged::Newtype(1), Tagged::Tuple(0, 1)].map(Any::Tagged));
        all.push(Any::Tagged(Tagged::Struct { a: 0 }));
        all.extend([[(0, 1), (2, 3)], [(0, 3), (2, 1)]].map(|it| Any::Map(it.into())));
        let sets = [vec![vec![0, 1], vec![2]], vec![vec![0], vec![1, 2]], vec![vec![0, 0]]];
        all.extend(sets.into_iter().chain([vec![vec![1, 1]], vec![]]).map(Any::Sets));
        all.extend([json!({"a": 0, "b": 1}), json!({"a": 1, "b": 0}), json!({})].map(Any::Json));
        all
    };
    let originals = values();
    let copies = values();
    for (first, original) in originals.iter().enumerate() {
        for (second, copy) in copies.iter().enumerate() {
            assert_eq!(
                compare(original, copy, || None).is_ok(),
                first == second,
                "{first} and {second}"
            );
        }
    }
}

#[test]
fn order_of_a_stored_list_counts() {
    let wrap = |list| Wrapper { same: 1, content: BTreeMap::from([(1, vec![Some(list)])]) };
    let found = difference(wrap(vec![1, 2]), wrap(vec![2, 1])).unwrap();
    assert!(found.starts_with("the state's field `content` reads back"), "{found}");
    assert!(difference(VecDeque::from([1, 2]), [2, 1].into()).is_some());
}

/// Shows its set in one of the ways in which programs do.
struct Shown(u8, HashSet<u32>);

impl Serialize for Shown {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let list: Vec<_> = self.1.iter().copied().collect();
        match self.0 {
            0 => list.serialize(to),
            1 => Wrapper { same: 1, content: list }.serialize(to),
            2 => Wrapper { same: 1, content: vec![list] }.serialize(to),
            3 => BTreeMap::from([(1, list)]).serialize(to),
            4 => json!({ "list": list }).serialize(to),
            5 => to.collect_seq(&self.1),
            _ => {
                let mut fields = to.serialize_struct("Shown", 1)?;
                fields.serialize_field("lists", vec![list].into_boxed_slice().as_ref())?;
                fields.end()
            }
        }
    }
}

#[test]
fn order_of_maps_sets_and_temporary_lists_does_not_count() {
    let set = |first| (first..first + 100).collect::<HashSet<u32>>();
    let map = || (0..100).map(|key| (key, set(key))).collect::<HashMap<_, _>>();
    assert_eq!(difference(map(), map()), None);
    for way in 0..=6 {
        let shown = |first| Wrapper { same: 1, content: Shown(way, set(first)) };
        assert_eq!(difference(shown(0), shown(0)), None, "{way}");
        assert!(difference(shown(0), shown(1)).is_some(), "{way}");
    }
}

/// Its compact form has only the first number, and its text form only the second.
struct TwoForms(u8, u8);

impl Serialize for TwoForms {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        if to.is_human_readable() { self.1.serialize(to) } else { self.0.serialize(to) }
    }
}

#[test]
fn both_forms_of_a_type_are_compared() {
    assert_eq!(difference(TwoForms(0, 0), TwoForms(0, 0)), None);
    assert!(difference(TwoForms(0, 0), TwoForms(1, 0)).is_some());
    assert!(difference(TwoForms(0, 0), TwoForms(0, 1)).is_some());
}

#[test]
fn field_that_differs_between_two_readings_does_not_count() {
    #[derive(Serialize)]
    struct State {
        age: u64,
        count: u64,
    }
    let original = State { age: 0, count: 1 };
    let outcome = |count, ages: &[u64]| {
        let mut ages = ages.iter();
        let reread = || ages.next().map(|age| State { age: *age, count });
        compare(&original, &State { age: 1, count }, reread).map_err(|error| error.to_string())
    };
    assert_eq!(outcome(1, &[1, 1, 2]), Ok(()));
    assert!(outcome(1, &[1; REREADS_MAX + 1]).unwrap_err().contains("`age`"));
    assert!(outcome(0, &[2]).unwrap_err().contains("`count`"));
}
