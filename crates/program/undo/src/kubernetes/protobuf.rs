//! The envelope behind `k8s\0`, and the object in it.

use prost::encoding::{decode_varint, encode_varint};
use quorate_sorted::SharedSort;
use serde_json::Value;
use time::UtcDateTime;

use super::{
    Budget, DECODED_DEPTH_MAX, DECODED_FIELDS_MAX,
    schema::{self, Schema, Shape},
    too_many_fields,
    tree::{Node, plain_text},
};

/// The last second of the year 9999.
const SECONDS_MAX: u64 = 253_402_300_799;

/// A field's number and content.
type Field<'a> = (u64, Wire<'a>);

#[derive(Clone, Copy, Debug)]
enum Wire<'a> {
    Number(u64),
    Bytes(&'a [u8]),
}

/// Decodes the object in an envelope.
pub(super) fn object(envelope: &[u8]) -> Result<Node, String> {
    let envelope = fields(envelope)?;
    let types = fields(bytes_of(&envelope, 1))?;
    let api_version = bytes_of(&types, 1);
    let kind = bytes_of(&types, 2);
    if kind.is_empty() {
        return Err("its envelope names no kind".to_owned());
    }
    if !bytes_of(&envelope, 3).is_empty() {
        return Err("its envelope names a content encoding".to_owned());
    }
    let mut object = vec![
        ("kind".to_owned(), Node::of_bytes(kind)),
        ("apiVersion".to_owned(), Node::of_bytes(api_version)),
    ];
    let schema = schema::of_object(api_version, kind);
    let budget = &mut Budget(DECODED_FIELDS_MAX);
    object.extend(message(&fields(bytes_of(&envelope, 2))?, schema, 0, budget)?);
    Ok(Node::Map(object))
}

/// Splits a message into its fields, by ascending number.
fn fields(message: &[u8]) -> Result<Vec<Field<'_>>, String> {
    let mut fields: Vec<_> = split(message)?.into_iter().map(|(field, _)| field).collect();
    fields.shared_sort_by_key(|(number, _)| *number);
    Ok(fields)
}

/// A message's fields in their order, each with its encoding.
fn split(mut rest: &[u8]) -> Result<Vec<(Field<'_>, &[u8])>, String> {
    let mut fields = Vec::new();
    while !rest.is_empty() {
        if fields.len() == DECODED_FIELDS_MAX {
            return Err(too_many_fields());
        }
        let before = rest;
        let field = take_field(&mut rest)?;
        fields.push((field, before.split_at(before.len() - rest.len()).0));
    }
    Ok(fields)
}

fn take_field<'a>(rest: &mut &'a [u8]) -> Result<Field<'a>, String> {
    let varint = |rest: &mut &[u8]| {
        decode_varint(rest).map_err(|_| "a number is cut off or too long".to_owned())
    };
    let tag = varint(rest)?;
    let number = tag >> 3;
    if !(1..1 << 29).contains(&number) {
        return Err(format!("a field has the number {number}"));
    }
    let length = match tag & 7 {
        0 => return Ok((number, Wire::Number(varint(rest)?))),
        1 => 8,
        2 => usize::try_from(varint(rest)?).unwrap_or(usize::MAX),
        5 => 4,
        other => return Err(format!("field {number} has the unknown wire type {other}")),
    };
    let bytes = rest.split_off(..length).ok_or_else(|| format!("field {number} is cut off"))?;
    let fixed = || bytes.iter().rev().fold(0, |sum, byte| (sum << 8) | u64::from(*byte));
    Ok((number, if tag & 7 == 2 { Wire::Bytes(bytes) } else { Wire::Number(fixed()) }))
}

/// The items of the repeated field at a path of numbers.
pub(super) fn items_at<'a>(message: &'a [u8], path: &[u64]) -> Result<Vec<&'a [u8]>, String> {
    let Some((wanted, outer)) = path.split_last() else { return Ok(Vec::new()) };
    let items = fields(field_at(message, outer)?)?.into_iter().filter_map(|field| match field {
        (number, Wire::Bytes(bytes)) if number == *wanted => Some(bytes),
        _ => None,
    });
    Ok(items.collect())
}

/// Whether `other` lacks a field of `message`, at any depth. Bytes that are no message lack none.
pub(super) fn lacks_field(message: &[u8], other: &[u8], ignored: &[u64], depth: usize) -> bool {
    let (Ok(own), Ok(others)) = (fields(message), fields(other)) else { return false };
    own.chunk_by(|one, next| one.0 == next.0).any(|run| {
        let number = run.first().map_or(0, |(number, _)| *number);
        let mut counterparts = others.iter().filter(|(it, _)| *it == number);
        !ignored.contains(&number)
            && run.iter().any(|(_, wire)| match (*wire, counterparts.next()) {
                (_, None) | (Wire::Number(1..), Some((_, Wire::Number(0)))) => true,
                (Wire::Bytes(own), Some((_, Wire::Bytes(other)))) if own != *other => {
                    other.is_empty()
                        || (depth < DECODED_DEPTH_MAX && lacks_field(own, other, &[], depth + 1))
                }
                (_, Some(_)) => false,
            })
    })
}

/// The message with `items` in place of the field at a path of numbers. All else keeps its bytes.
pub(super) fn with_items(message: &[u8], path: &[u64], items: &[&[u8]]) -> Result<Vec<u8>, String> {
    let Some((wanted, inner)) = path.split_first() else { return Ok(message.to_vec()) };
    let others = split(message)?.into_iter().filter(|((number, _), _)| number != wanted);
    let mut changed = others.map(|(_, encoded)| encoded).collect::<Vec<_>>().concat();
    let mut add = |content: &[u8]| {
        encode_varint((wanted << 3) | 2, &mut changed);
        encode_varint(content.len() as u64, &mut changed);
        changed.extend_from_slice(content);
    };
    if inner.is_empty() {
        items.iter().copied().for_each(add);
    } else {
        add(&with_items(field_at(message, &[*wanted])?, inner, items)?);
    }
    Ok(changed)
}

/// Empty if the field is absent.
fn bytes_of<'a>(fields: &[Field<'a>], wanted: u64) -> &'a [u8] {
    match fields.iter().rfind(|(number, _)| *number == wanted) {
        Some((_, Wire::Bytes(bytes))) => bytes,
        Some((_, Wire::Number(_))) | None => &[],
    }
}

/// The field at a path of numbers; empty if it is absent.
pub(super) fn field_at<'a>(message: &'a [u8], path: &[u64]) -> Result<&'a [u8], String> {
    path.iter().try_fold(message, |message, number| Ok(bytes_of(&fields(message)?, *number)))
}

/// The number at a path of numbers.
pub(super) fn number_at(message: &[u8], path: &[u64]) -> Option<u64> {
    let (wanted, outer) = path.split_last()?;
    let fields = fields(field_at(message, outer).ok()?).ok()?;
    match fields.iter().rfind(|(number, _)| number == wanted)? {
        (_, Wire::Number(number)) => Some(*number),
        (_, Wire::Bytes(_)) => None,
    }
}

fn message(
    fields: &[Field<'_>],
    schema: Schema,
    depth: usize,
    budget: &mut Budget,
) -> Result<Vec<(String, Node)>, String> {
    budget.spend(fields.len())?;
    let mut named = Vec::new();
    for run in fields.chunk_by(|one, other| one.0 == other.0) {
        let number = run.first().map_or(0, |(number, _)| *number);
        let known = schema.iter().find(|(known, ..)| *known == number);
        let shape = known.map(|(.., shape)| *shape);
        let mut nodes = Vec::new();
        let mut pairs = Vec::new();
        for (_, wire) in run {
            match (shape, *wire) {
                (Some(Shape::Omitted), _)
                | (Some(Shape::Scalar | Shape::Time), Wire::Number(0) | Wire::Bytes([])) => {}
                (Some(Shape::Pairs), Wire::Bytes(bytes)) => pairs.push(pair(bytes)?),
                (_, wire) => nodes.push(node(wire, shape, depth + 1, budget)?),
            }
        }
        if !pairs.is_empty() {
            nodes.push(Node::Map(pairs));
        }
        let is_list = nodes.len() > 1 || matches!(shape, Some(Shape::Texts | Shape::Messages(_)));
        let name = known.map_or_else(|| number.to_string(), |(_, name, _)| (*name).to_owned());
        let node = if is_list { Some(Node::List(nodes)) } else { nodes.pop() };
        named.extend(node.map(|node| (name, node)));
    }
    Ok(named)
}

fn pair(entry: &[u8]) -> Result<(String, Node), String> {
    let entry = fields(entry)?;
    let name = String::from_utf8_lossy(bytes_of(&entry, 1)).into_owned();
    Ok((name, Node::of_bytes(bytes_of(&entry, 2))))
}

/// A field without a `shape`, or that does not fit it, is guessed.
fn node(
    wire: Wire<'_>,
    shape: Option<Shape>,
    depth: usize,
    budget: &mut Budget,
) -> Result<Node, String> {
    let bytes = match (wire, shape) {
        (Wire::Number(flag), Some(Shape::Flag)) => {
            return Ok(Node::Literal(Value::Bool(flag != 0)));
        }
        (Wire::Number(number), _) => return Ok(Node::Literal(number.cast_signed().into())),
        (Wire::Bytes(bytes), _) => bytes,
    };
    let inner = match shape {
        Some(Shape::Scalar | Shape::Texts) => None,
        Some(Shape::Message(_) | Shape::Messages(_) | Shape::Time) => Some(fields(bytes)?),
        Some(Shape::Flag | Shape::Pairs | Shape::Omitted) | None => {
            // The tag of a first field that is a string or a message reads as a line feed.
            let may_be_message = bytes.starts_with(b"\n") || plain_text(bytes).is_none();
            (may_be_message && depth < DECODED_DEPTH_MAX).then(|| fields(bytes).ok()).flatten()
        }
    };
    Ok(match (inner.as_deref(), shape) {
        (None, _) => Node::of_bytes(bytes),
        (Some([(1, Wire::Number(seconds @ ..=SECONDS_MAX)), ..]), Some(Shape::Time)) => {
            let time = UtcDateTime::from_unix_timestamp(seconds.cast_signed());
            let time = time.map_err(|error| error.to_string())?;
            let (hour, minute, second) = time.as_hms();
            Node::Text(format!("{}T{hour:02}:{minute:02}:{second:02}Z", time.date()))
        }
        (Some(inner), _) => {
            let schema = shape.map_or_default(Shape::inner);
            Node::Map(message(inner, schema, depth, budget)?)
        }
    })
}
