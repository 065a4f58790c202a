//! The request fields of all served methods, from `fields.tsv`, and a check of encoded requests.
//!
//! A decoder skips the fields that it does not know. This check finds those that must not be
//! skipped, and those that are newer than the list.

use std::{collections::BTreeMap, sync::LazyLock};

use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};

const LIST: &str = include_str!("../fields.tsv");

static SCHEMA: LazyLock<Schema> = LazyLock::new(Schema::parse);

#[derive(Default)]
struct Schema {
    /// Each message's name, and its fields by number.
    messages: Vec<(&'static str, Vec<Option<Rule>>)>,
    /// By the name of a message, and by the path of each method that takes it.
    names: BTreeMap<String, MessageFields>,
}

#[derive(Clone, Copy)]
enum Rule {
    Accept,
    Descend(MessageFields),
    Refuse { name: &'static str, reason: &'static str },
}

impl Schema {
    fn parse() -> Self {
        let mut schema = Self::default();
        for row in LIST.lines().filter(|row| !row.starts_with('#')) {
            let columns: Vec<_> = row.split('\t').collect();
            let [owner, number, name, nested, verdict, reason] = *columns else { continue };
            let Ok(number) = number.parse::<usize>() else {
                let request = schema.message(nested);
                schema.names.insert(format!("/{owner}/{name}"), request);
                continue;
            };
            let rule = match verdict {
                "refused" => Rule::Refuse { name, reason },
                "honoured" if nested != "-" => Rule::Descend(schema.message(nested)),
                _ => Rule::Accept,
            };
            let MessageFields(owner) = schema.message(owner);
            if let Some((_, rules)) = schema.messages.get_mut(owner) {
                // A message's rows ascend.
                rules.resize(number, None);
                rules.push(Some(rule));
            }
        }
        schema
    }

    fn message(&mut self, name: &'static str) -> MessageFields {
        *self.names.entry(name.to_owned()).or_insert_with(|| {
            self.messages.push((name, Vec::new()));
            MessageFields(self.messages.len() - 1)
        })
    }
}

/// The listed fields of one message.
#[derive(Clone, Copy, Debug)]
pub struct MessageFields(usize);

impl MessageFields {
    /// Those of a message such as `kvrpcpb.Context`, or of the request of a method such as
    /// `/pdpb.PD/Tso`.
    pub fn of(name: &str) -> Option<Self> {
        SCHEMA.names.get(name).copied()
    }

    /// Calls `unknown` with the message and number of each field that is not listed. A malformed
    /// request is left to its decoder. No listed message contains itself, which bounds the depth.
    ///
    /// # Errors
    /// The text that refuses a field.
    pub fn check(
        self,
        mut encoded: &[u8],
        unknown: &mut dyn FnMut(&'static str, u32),
    ) -> Result<(), String> {
        let Some((message, rules)) = SCHEMA.messages.get(self.0) else { return Ok(()) };
        while let Some((number, is_set, content)) = next_field(&mut encoded) {
            match rules.get(number as usize) {
                Some(Some(Rule::Descend(nested))) => nested.check(content, unknown)?,
                Some(Some(Rule::Refuse { name, reason })) if is_set => {
                    return Err(format!("Quorate refuses {message}.{name}: {reason}"));
                }
                Some(Some(_)) => {}
                Some(None) | None => unknown(message, number),
            }
        }
        Ok(())
    }
}

/// A field's number, whether it is other than the integer 0, and its content if it has a length.
fn next_field<'a>(encoded: &mut &'a [u8]) -> Option<(u32, bool, &'a [u8])> {
    // A `DecodeError` allocates, so the end is found without one.
    encoded.first()?;
    match decode_key(encoded).ok()? {
        (number, WireType::Varint) => Some((number, decode_varint(encoded).ok()? != 0, &[])),
        (number, WireType::LengthDelimited) => {
            let length = usize::try_from(decode_varint(encoded).ok()?).ok()?;
            Some((number, true, encoded.split_off(..length)?))
        }
        (number, other) => {
            skip_field(other, number, encoded, DecodeContext::default()).ok()?;
            Some((number, true, &[]))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_are_whole_and_ascend_and_give_reasons() {
        let mut last = BTreeMap::new();
        for row in LIST.lines().filter(|row| !row.starts_with('#')) {
            let columns: Vec<_> = row.split('\t').collect();
            let [owner, number, _, _, verdict, reason] = *columns else { panic!("{row}") };
            let has_reason = ["refused", "harmless"].contains(&verdict) && reason != "-";
            assert!(verdict == "honoured" || has_reason, "{row}");
            if number != "rpc" {
                let number: u8 = number.parse().unwrap();
                assert!(last.insert(owner, number) < Some(number), "{row}");
            }
        }
    }

    #[test]
    fn nested_fields_are_refused_or_reported() {
        let fields = MessageFields::of("/tikvpb.Tikv/KvResolveLock").unwrap();
        let mut found = vec![];
        let mut check =
            |encoded: &[u8]| fields.check(encoded, &mut |name, number| found.push((name, number)));
        // `txn_infos` with field 100, and a context with the fields 6 and 99.
        let refusal = check(b"\x22\x03\xa0\x06\x01").unwrap_err();
        assert!(refusal.contains("kvrpcpb.TxnInfo.is_txn_file"), "{refusal}");
        assert_eq!(check(b"\x22\x03\xa0\x06\x00\x0a\x05\x30\x01\x98\x06\x01"), Ok(()));
        assert_eq!(check(b"\x0a\x7f"), Ok(()));
        assert_eq!(found, [("kvrpcpb.Context", 99)]);
    }
}
