//! The YAML of a topology file, with the line of each value.

use serde::Deserialize;
use serde_saphyr::{
    Spanned,
    granit_parser::{Event, Parser},
};

use super::{DataApi, TOPOLOGY_BYTES_MAX, TopologyError};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct File {
    pub(super) places: Spanned<Vec<Place>>,
    #[serde(default)]
    pub(super) links: Vec<Link>,
    pub(super) parent: Spanned<Vec<Spanned<String>>>,
    #[serde(default)]
    pub(super) sites: Vec<Site>,
    #[serde(default)]
    pub(super) data: Vec<Data>,
    #[serde(default)]
    pub(super) prices: Prices,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct Place {
    pub(super) name: Spanned<String>,
    pub(super) jurisdiction: Option<Spanned<String>>,
    pub(super) requests: Option<Spanned<f64>>,
    pub(super) storage_price: Option<Spanned<f64>>,
    #[serde(default)]
    pub(super) networks: Vec<Spanned<String>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct Link {
    pub(super) between: Spanned<Vec<Spanned<String>>>,
    pub(super) round_trip_ms: Spanned<f64>,
    pub(super) megabits: Option<Spanned<f64>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Site {
    pub(super) place: Spanned<String>,
    pub(super) members: Option<Spanned<usize>>,
    #[serde(default)]
    pub(super) owns: Vec<Spanned<String>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Data {
    pub(super) prefix: Spanned<String>,
    #[serde(default)]
    pub(super) api: DataApi,
    /// A constraint that is present must name something, so that a slip does not lift it.
    #[serde(default, deserialize_with = "present")]
    pub(super) zones: Option<Spanned<Vec<Spanned<String>>>>,
    #[serde(default, deserialize_with = "present")]
    pub(super) jurisdictions: Option<Spanned<Vec<Spanned<String>>>>,
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Prices {
    pub(super) latency: Option<Spanned<f64>>,
    pub(super) traffic: Option<Spanned<f64>>,
}

fn present<'de, D: serde::Deserializer<'de>, T: Deserialize<'de>>(
    deserializer: D,
) -> Result<Option<T>, D::Error> {
    T::deserialize(deserializer).map(Some)
}

/// Rewrites the local tags that `serde_saphyr` would take for an application's types. One on a
/// number or a null is dropped, and one such as `!null` becomes the standard `!!null`. Lines stay
/// in place.
fn with_standard_tags(text: &str) -> String {
    const TYPES: [&str; 8] = ["binary", "bool", "float", "int", "map", "null", "seq", "str"];
    const NULLS: [&str; 5] = ["", "~", "null", "Null", "NULL"];
    let mut rewritten = String::new();
    let mut copied = 0;
    for (event, span) in Parser::new_from_str(text).map_while(Result::ok) {
        let Some(tag) = span.tag_span() else { continue };
        let Some(start) = tag.start.byte_offset() else { continue };
        let Some(name) = tag.slice(text).and_then(|tag| tag.strip_prefix('!')) else { continue };
        let Some(before) = text.get(copied..start) else { continue };
        let is_local = !name.contains(['!', '<']);
        let is_number =
            matches!(&event, Event::Scalar { value, .. } if value.parse::<f64>().is_ok());
        // A bare `!` makes a string of it.
        let is_null = !name.is_empty()
            && !TYPES.contains(&name)
            && matches!(&event, Event::Scalar { value, .. } if NULLS.contains(&&**value));
        rewritten.push_str(before);
        copied = start;
        if is_local && (is_number || is_null) && name != "binary" {
            copied += 1 + name.len();
        } else if TYPES.contains(&name) {
            rewritten.push('!');
        }
    }
    rewritten.push_str(text.get(copied..).unwrap_or_default());
    rewritten
}

pub(super) fn read(bytes: &[u8]) -> Result<File, TopologyError> {
    if bytes.len() > TOPOLOGY_BYTES_MAX {
        let cause = format!("the file has more than {TOPOLOGY_BYTES_MAX} bytes");
        return Err(TopologyError { line: 1, cause });
    }
    let text = str::from_utf8(bytes).map_err(|error| {
        let lines = bytes.iter().take(error.valid_up_to()).filter(|byte| **byte == b'\n');
        let cause = "this is not UTF-8: save the file in that encoding".to_owned();
        TopologyError { line: lines.count() as u64 + 1, cause }
    })?;
    let text = with_standard_tags(text);
    // A template may put quotes around a number, and a tag on a key means nothing.
    let options =
        serde_saphyr::options! { coerce_quoted_scalars: true, reject_tagged_field_names: false };
    serde_saphyr::from_str_with_options(&text, options).map_err(|error| {
        let line = error.location().map_or(1, |location| location.line().max(1));
        let text = error.without_snippet().to_string();
        let cause = text.rsplit_once(" at line ").map_or(text.as_str(), |(cause, _)| cause);
        let is_text = |letter: &char| !letter.is_control();
        TopologyError { line, cause: cause.chars().filter(is_text).collect() }
    })
}
