//! JSON in, through prost, and out again.

use prost::Message;
use quorate_etcd_proto::{
    etcdserverpb::{RangeRequest, TxnRequest, WatchCreateRequest},
    schema::{self, MessageType},
};

use super::{JsonDialect, Printer, parse, print};

const TXN: &str = r#"{"compare":[{"target":"MOD","key":"aw==","mod_revision":"0"},{}],"success":[{"request_put":{"key":"aw==","lease":"-9223372036854775808","prev_kv":true}},{"request_txn":{}}]}"#;

fn described(name: &str) -> &'static MessageType {
    schema::message(&format!("etcdserverpb.{name}")).unwrap()
}

/// Decodes `json` as an `M` and prints it again.
fn again<M: Message + Default>(name: &str, json: &str) -> String {
    let message = M::decode(&*parse(described(name), json.as_bytes()).unwrap()).unwrap();
    print(described(name), &message.encode_to_vec(), JsonDialect::Declared).unwrap()
}

#[test]
fn canonical_json_stays_as_it_is() {
    assert_eq!(again::<TxnRequest>("TxnRequest", TXN), TXN);
    let packed = r#"{"filters":["NOPUT","NODELETE",-7],"watch_id":"3"}"#;
    assert_eq!(again::<WatchCreateRequest>("WatchCreateRequest", packed), packed);
}

#[test]
fn other_spellings_are_understood() {
    for (given, canonical) in [
        (r#"{"rangeEnd":"-_8"}"#, r#"{"range_end":"+/8="}"#),
        (r#"{"limit":1e3,"revision":"2.0"}"#, r#"{"limit":"1000","revision":"2"}"#),
        (r#"{"sort_order":2,"sort_target":"other"}"#, r#"{"sort_order":"DESCEND"}"#),
        (r#"{"key":null,"unknown":[{"a":1}],"limit":0} and more"#, "{}"),
    ] {
        assert_eq!(again::<RangeRequest>("RangeRequest", given), canonical);
    }
}

#[test]
fn errors_name_the_field_and_the_place() {
    let deep = r#"{"success":[{"request_txn":"#.repeat(10_000);
    for (json, problem) in [
        (r#"{"compare":[{"key":"!"}]}"#, r#"field key: "!" at line 1 column 22"#),
        (r#"{"compare":[{"lease":9223372036854775808}]}"#, "field lease: 9223372036854775808"),
        (r#"{"compare":[{"lease":1.5}]}"#, "field lease: 1.5"),
        (r#"{"compare":[{"lease":1,"version":1}]}"#, "already set"),
        (r#"{"compare":[],"compare":[]}"#, "duplicate field"),
        (r#"{"compare":{}}"#, "field compare: an object"),
        (r#"{"compare":[null]}"#, "field compare: null"),
        ("[]", "expected an object of type etcdserverpb.TxnRequest"),
        (&deep, "recursion limit"),
    ] {
        let error = parse(described("TxnRequest"), json.as_bytes()).unwrap_err().to_string();
        assert!(error.contains(problem), "{error}");
    }
}

#[test]
fn a_message_may_be_cut_anywhere() {
    let message = described("TxnRequest");
    let encoded = parse(message, TXN.as_bytes()).unwrap();
    for piece_bytes in 1..encoded.len() {
        let mut out = String::new();
        let mut held = Vec::new();
        let mut printer = Printer::begin(message, encoded.len(), JsonDialect::Declared, &mut out);
        for piece in encoded.chunks(piece_bytes) {
            held.extend_from_slice(piece);
            held.drain(..printer.feed(&held, &mut out).unwrap());
        }
        assert!(printer.is_done());
        assert_eq!(out, TXN);
    }
}
