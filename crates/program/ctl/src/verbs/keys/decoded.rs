//! `get --decode`: the pairs of a range, with Kubernetes' values in readable form.

use quorate_etcd_proto::{etcdserverpb::RangeResponse, mvccpb::KeyValue};
use quorate_undo::kubernetes::Decoded;
use serde::{Serialize, Serializer, ser::Error};

use crate::print::{Answer, Lines, json, shown_text};

/// A range's response. One value at a time is held in decoded form.
#[derive(Debug)]
pub(super) struct DecodedRange {
    pub(super) response: RangeResponse,
    pub(super) is_value_only: bool,
}

impl Answer for DecodedRange {
    fn simple(&self, out: &mut Lines) {
        for pair in &self.response.kvs {
            // Values are indented, so none of their lines can pose as a key.
            let indent = if self.is_value_only { 0 } else { 2 };
            if !self.is_value_only {
                out.line(shown_text(&pair.key));
            }
            Decoded::new(&pair.value).lines(indent).into_iter().for_each(|line| out.line(line));
        }
    }

    /// `get` refuses this format with `--decode`.
    fn fields(&self, out: &mut Lines) {
        self.response.fields(out);
    }

    fn json(&self) -> impl Serialize {
        let RangeResponse { header, kvs, more, count } = &self.response;
        let kvs = kvs.iter().map(Pair).collect();
        json::with_header(header.as_ref(), Pairs { kvs, more: *more, count: *count })
    }
}

#[derive(Debug, Serialize)]
struct Pairs<'a> {
    #[serde(skip_serializing_if = "Vec::is_empty")]
    kvs: Vec<Pair<'a>>,
    #[serde(skip_serializing_if = "json::is_zero")]
    more: bool,
    #[serde(skip_serializing_if = "json::is_zero")]
    count: i64,
}

/// A pair as `get` prints it, and the field `decoded`.
#[derive(Debug)]
struct Pair<'a>(&'a KeyValue);

impl Serialize for Pair<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        #[derive(Serialize)]
        struct Both {
            #[serde(flatten)]
            stored: serde_json::Value,
            decoded: Decoded,
        }
        let stored = serde_json::to_value(json::message("mvccpb.KeyValue", self.0));
        let stored = stored.map_err(S::Error::custom)?;
        Both { stored, decoded: Decoded::new(&self.0.value) }.serialize(serializer)
    }
}
