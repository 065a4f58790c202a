//! Tests of whole runs. `UPDATE_GOLDENFILES=1 cargo test -p quorate-playground` rewrites the
//! lessons' output and the book's page; review the diff against the narration before you keep it.

mod book;
mod counterexamples;
mod lessons;
mod runs;

use std::path::{Path, PathBuf};

use serde_json::Value;

use crate::respond;

fn path(relative: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(relative)
}

#[track_caller]
fn get(target: &str) -> Value {
    let response = respond("GET", target, &[]);
    assert_eq!(response.status, 200, "{target}: {}", response.body);
    serde_json::from_str(&response.body).unwrap()
}

/// The items of a list that a trace leaves out if it is empty.
fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

/// The sentence that a trace refers to by `place`.
fn text<'a>(trace: &'a Value, place: &Value) -> Option<&'a str> {
    trace["texts"][usize::try_from(place.as_u64()?).unwrap()].as_str()
}
