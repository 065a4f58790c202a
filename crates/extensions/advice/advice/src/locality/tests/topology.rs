//! Parsing of topology files, and rejection of invalid ones.

use super::{DALLAS, EXAMPLE, FACTORY, FRANKFURT, SHOP, example};
use crate::locality::{TOPOLOGY_BYTES_MAX, Topology};

fn refusal(text: &str) -> String {
    Topology::parse(text.as_bytes()).unwrap_err().to_string()
}

#[test]
fn pair_without_a_link_takes_the_shortest_way_and_a_link_stays_as_given() {
    let distances = example().distances;
    let far = distances.hop(SHOP, FACTORY).unwrap();
    assert_eq!((far.round_trip.as_millis(), far.bytes_per_second), (162, Some(50e6 / 8.0)));
    assert_eq!(distances.hop(DALLAS, FRANKFURT).unwrap().round_trip.as_millis(), 123);
}

#[test]
fn byte_order_mark_and_windows_line_ends_change_nothing() {
    let saved = format!("\u{feff}{}", EXAMPLE.replace('\n', "\r\n"));
    assert_eq!(Topology::parse(saved.as_bytes()).unwrap(), example());
}

#[test]
fn quotes_around_a_number_change_nothing() {
    let quoted = EXAMPLE.replace("ms: 31", "ms: \"31\"").replace("members: 3", "members: '3'");
    assert_ne!(quoted, EXAMPLE);
    assert_eq!(Topology::parse(quoted.as_bytes()).unwrap(), example());
}

#[test]
fn local_tags_change_nothing() {
    for (old, new) in [
        ("ms: 31", "ms: ! 31"),
        ("ms: 31", "ms: !ms '31'"),
        ("ms: 31", "ms: 31, megabits: !null null"),
        ("ms: 31", "ms: 31, megabits: !none null"),
        ("ms: 31", "ms: 31, megabits: !none ~"),
        ("ms: 31", "ms: 31, megabits: !none "),
        ("members: 3", "members: !int '3'"),
        ("members: 3", "!key members: 3"),
        ("prefix: /orders/", "prefix: !binary L29yZGVycy8="),
    ] {
        let tagged = format!("# Zürich\n{}", EXAMPLE.replace(old, new));
        assert!(tagged.contains(new));
        assert_eq!(Topology::parse(tagged.as_bytes()).unwrap(), example(), "{new}");
    }
}

#[test]
fn wrong_file_is_refused_with_line_and_cause() {
    for (old, new, told) in [
        ("name: dallas", "name: washington", "line 7: a second place is called washington"),
        ("name: dallas", "name: ../x", "line 7: \"../x\" is not a name"),
        ("[shop, dallas]", "[shop, dalas]", "line 16: \"dalas\" is not among the places"),
        ("[shop, dallas]", "[shop, shop]", "line 16: a link is between two different places"),
        ("[shop, dallas]", "[dallas, washington]", "line 16: a second link is between"),
        ("[shop, dallas]", "[factory, dallas]", "line 9: no links lead from washington to shop"),
        ("ms: 31", "ms: -1", "line 13: round-trip-ms must be from 0 to 10000, not -1"),
        ("ms: 31", "ms: .nan", "line 13: "),
        ("ms: 31", "ms: 31ms", "line 13: "),
        ("round-trip-ms: 31", "rtt: 31", "line 13: unknown field `rtt`"),
        ("members: 3", "members: 2", "line 23: a site has 1 or 3 members, not 2"),
        ("[/factory/]", "[/shop/a]", "line 23: the prefix \"/shop/a\" overlaps \"/shop/\""),
        ("prefix: /orders/", "{prefix: /o, zones: []}", "line 28: an empty list permits nothing"),
        ("prefix: /orders/", "{prefix: /o, zones: }", "line 28: "),
        ("prefix: /orders/", "{prefix: /o, jurisdictions: [ch]}", "line 28: no place has the"),
        ("requests: 50}", "networks: [10.1.2.0/16]}", "line 9: \"10.1.2.0/16\" is not a network"),
    ] {
        let refusal = refusal(&EXAMPLE.replacen(old, new, 1));
        assert!(refusal.starts_with(told), "{new}: {refusal}");
    }
    let error = Topology::parse(b"places:\n  - name: \xff").unwrap_err();
    assert_eq!((error.line, error.cause.contains("UTF-8")), (2, true));
}

#[test]
fn topology_over_a_limit_is_refused() {
    let list =
        |count, item: fn(usize) -> String| (0..count).map(item).collect::<Vec<_>>().join(",");
    let places = list(65, |at| format!("{{name: p{at}}}"));
    assert!(refusal(&format!("places: [{places}]\nparent: [p0]")).contains("1 to 64 places"));
    let one = "places: [{name: a}]\nparent:";
    assert!(refusal(&format!("{one} [{}]", list(10, |_| "a".into()))).contains("1 to 9 members"));
    let data = list(257, |at| format!("{{prefix: /{at}/}}"));
    assert!(refusal(&format!("{one} [a]\ndata: [{data}]")).contains("more than 256 prefixes"));
    assert!(refusal(&" ".repeat(TOPOLOGY_BYTES_MAX + 1)).contains("more than 1048576 bytes"));
}

#[test]
fn address_belongs_to_the_narrowest_network() {
    let text = "places: [{name: a, networks: [10.0.0.0/8]}, {name: b, networks: [10.1.0.0/16, 'fd00::/8']}]
links: [{between: [a, b], round-trip-ms: 1}]
parent: [a]";
    let topology = Topology::parse(text.as_bytes()).unwrap();
    let places = ["10.2.0.1", "10.1.0.1", "::ffff:10.1.0.1", "fd00::1", "11.0.0.1"]
        .map(|address| topology.place_of(address.parse().unwrap()));
    assert_eq!(places, [Some(0), Some(1), Some(1), Some(1), None]);
}

#[test]
fn only_the_keyspace_of_a_prefix_of_api_v2_may_have_control_characters() {
    let is_taken = |data: &str| {
        let text = format!("places: [{{name: a}}]\nparent: [a]\ndata: [{{prefix: {data}}}]");
        Topology::parse(text.as_bytes()).is_ok()
    };
    assert!(is_taken(r#""r\0\0\x01eu/", api: tikv"#) && is_taken(r#""x\0\0\0", api: tikv"#));
    for data in [r#""r\0\0\0eu/""#, r#""r\0\0\0\n", api: tikv"#, r#""a\0\0\0", api: tikv"#] {
        assert!(!is_taken(data), "{data}");
    }
}
