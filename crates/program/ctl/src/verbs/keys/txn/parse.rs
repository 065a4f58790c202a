//! Parses the lines of a transaction and of `watch -i`. Lines are bytes, like keys.

use std::{ffi::OsString, os::unix::ffi::OsStringExt};

use bytes::Bytes;
use quorate_cli_common::terminal;
use quorate_etcd_proto::etcdserverpb::{
    Compare,
    compare::{CompareResult, CompareTarget, TargetUnion},
};

/// Reads a comparison such as `mod("key") > "0"`.
///
/// # Errors
/// The line is malformed. The text quotes it.
pub(super) fn compare(line: &[u8]) -> Result<Compare, String> {
    let shown = String::from_utf8_lossy(line);
    let malformed = || format!("malformed comparison: {shown}");
    let (target, rest) = split_at_byte(line, b'(').ok_or_else(malformed)?;
    let (key, rest) = string(trim(rest)).ok_or_else(malformed)?;
    let rest = trim(trim(rest).strip_prefix(b")").ok_or_else(malformed)?);
    let quote = rest.iter().position(|byte| b"\"`".contains(byte)).ok_or_else(malformed)?;
    let (operator, rest) = rest.split_at(quote);
    let operator = text(trim(operator)).ok_or_else(malformed)?;
    let Some((value, [])) = string(rest) else { return Err(malformed()) };
    let result = match operator {
        "=" => CompareResult::Equal,
        "!=" => CompareResult::NotEqual,
        "<" => CompareResult::Less,
        ">" => CompareResult::Greater,
        _ => return Err(format!("{} (unknown operator {operator})", malformed())),
    };
    let invalid = || format!("invalid txn compare request: {shown}");
    let number = || text(&value).and_then(|text| text.parse::<i64>().ok()).ok_or_else(invalid);
    let (target, union) = match &*String::from_utf8_lossy(trim(target)) {
        "ver" | "version" => (CompareTarget::Version, TargetUnion::Version(number()?)),
        "c" | "create" => (CompareTarget::Create, TargetUnion::CreateRevision(number()?)),
        "m" | "mod" => (CompareTarget::Mod, TargetUnion::ModRevision(number()?)),
        "val" | "value" => (CompareTarget::Value, TargetUnion::Value(value.into())),
        "lease" => {
            let lease = text(&value).and_then(|text| i64::from_str_radix(text, 16).ok());
            (CompareTarget::Lease, TargetUnion::Lease(lease.ok_or_else(invalid)?))
        }
        target => return Err(format!("{} (unknown target {target})", malformed())),
    };
    Ok(Compare {
        result: result.into(),
        target: target.into(),
        key: Bytes::from(key),
        range_end: Bytes::new(),
        target_union: Some(union),
    })
}

fn text(bytes: &[u8]) -> Option<&str> {
    std::str::from_utf8(bytes).ok()
}

fn split_at_byte(bytes: &[u8], separator: u8) -> Option<(&[u8], &[u8])> {
    let (before, behind) = bytes.split_at(bytes.iter().position(|byte| *byte == separator)?);
    Some((before, behind.get(1..)?))
}

/// `line` without Unicode's white space at either end, as etcdctl trims the lines of a transaction.
pub(super) fn trim(line: &[u8]) -> &[u8] {
    let first = line.utf8_chunks().next().map_or("", |chunk| chunk.valid());
    let (_, line) = line.split_at(first.len() - first.trim_start().len());
    let last = line.utf8_chunks().last().filter(|chunk| chunk.invalid().is_empty());
    let last = last.map_or("", |chunk| chunk.valid());
    line.split_at(line.len() - (last.len() - last.trim_end().len())).0
}

/// Splits a line into words at ASCII white space; other spaces belong to their word. A word that
/// starts with a quote ends at the closing quote, and double quotes allow Go's escapes.
///
/// # Errors
/// A quote or an escape is malformed.
pub(crate) fn words(line: &[u8]) -> Result<Vec<OsString>, &'static str> {
    let mut words = Vec::new();
    let mut rest = line.trim_ascii_start();
    while !rest.is_empty() {
        let (word, behind) = match rest {
            [b'\'', quoted @ ..] => {
                let (word, behind) = split_at_byte(quoted, b'\'').ok_or("a quote is not closed")?;
                (word.to_vec(), behind)
            }
            [b'"', ..] => string(rest).ok_or("a quote is not closed, or an escape is not valid")?,
            _ => {
                let end = rest.iter().position(u8::is_ascii_whitespace).unwrap_or(rest.len());
                let (word, behind) = rest.split_at(end);
                (word.to_vec(), behind)
            }
        };
        // A shell joins `"a"b` into one word. etcdctl makes two, which turns a key into a range.
        let is_joined = behind.first().is_some_and(|next| !next.is_ascii_whitespace());
        if is_joined && !terminal::stands_in_for_etcd() {
            return Err("a space must follow a closing quote");
        }
        words.push(OsString::from_vec(word));
        rest = behind.trim_ascii_start();
    }
    Ok(words)
}

/// A string in Go's double quotes or backquotes at the beginning of `input`, and what follows it.
fn string(input: &[u8]) -> Option<(Vec<u8>, &[u8])> {
    if let Some(raw) = input.strip_prefix(b"`") {
        let (string, rest) = split_at_byte(raw, b'`')?;
        return Some((string.to_vec(), rest));
    }
    let mut rest = input.strip_prefix(b"\"")?;
    let mut bytes = Vec::new();
    loop {
        rest = match rest.split_first()? {
            (b'"', behind) => return Some((bytes, behind)),
            (b'\\', behind) => escape(behind, &mut bytes)?,
            (byte, behind) => {
                bytes.push(*byte);
                behind
            }
        };
    }
}

/// Parses the escape after a backslash into `bytes`, and returns the rest of the input.
fn escape<'a>(input: &'a [u8], bytes: &mut Vec<u8>) -> Option<&'a [u8]> {
    let (letter, rest) = input.split_first()?;
    let (byte, rest) = match letter {
        b'a' => (0x07, rest),
        b'b' => (0x08, rest),
        b'f' => (0x0c, rest),
        b'n' => (0x0a, rest),
        b'r' => (0x0d, rest),
        b't' => (0x09, rest),
        b'v' => (0x0b, rest),
        b'\\' | b'"' | b'\'' => (u32::from(*letter), rest),
        b'x' => digits(rest, 2, 16)?,
        b'u' | b'U' => {
            let (code, rest) = digits(rest, if *letter == b'u' { 4 } else { 8 }, 16)?;
            bytes.extend_from_slice(char::from_u32(code)?.encode_utf8(&mut [0; 4]).as_bytes());
            return Some(rest);
        }
        _ => digits(input, 3, 8)?,
    };
    bytes.push(u8::try_from(byte).ok()?);
    Some(rest)
}

/// A number of exactly `count` digits, and the rest.
fn digits(input: &[u8], count: usize, radix: u32) -> Option<(u32, &[u8])> {
    let (digits, rest) = input.split_at_checked(count)?;
    let add = |sum: u32, digit: &u8| Some(sum * radix + char::from(*digit).to_digit(radix)?);
    Some((digits.iter().try_fold(0, add)?, rest))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn comparisons_are_read() {
        for (line, target, union) in [
            (r#"value("a") = "x y""#, CompareTarget::Value, TargetUnion::Value("x y".into())),
            (r#"val("a") = "\x00\n\"""#, CompareTarget::Value, TargetUnion::Value("\0\n\"".into())),
            (r#"ver("a") = "3""#, CompareTarget::Version, TargetUnion::Version(3)),
            (r#"create("a") = "0""#, CompareTarget::Create, TargetUnion::CreateRevision(0)),
            ("mod(`a`) = `7`", CompareTarget::Mod, TargetUnion::ModRevision(7)),
            (r#"lease("a") = "ff""#, CompareTarget::Lease, TargetUnion::Lease(255)),
        ] {
            let read = compare(line.as_bytes()).unwrap();
            assert_eq!(read.key, "a", "{line}");
            assert_eq!((read.target(), read.target_union), (target, Some(union)), "{line}");
        }
    }

    #[test]
    fn malformed_comparisons_are_rejected() {
        for line in [
            "",
            "put a b",
            "val(a) = \"1\"",
            "val(\"a\" = \"1\"",
            "val(\"a\") \"1\"",
            "val(\"a\") ? \"1\"",
            "val(\"a\") = 1",
            "val(\"a\") = \"1",
            "val(\"a\") = \"\\q\"",
            "val(\"a\") = \"\\x+1\"",
            "val(\"a\") = \"\\400\"",
            "val(\"a\") = \"1\" more",
            "size(\"a\") = \"1\"",
            "mod(\"a\") = \"x\"",
            "lease(\"a\") = \"xyz\"",
        ] {
            assert!(compare(line.as_bytes()).is_err_and(|text| text.contains(line)), "{line}");
        }
    }

    #[test]
    fn words_are_cut_at_ascii_blanks_only() {
        let cut = |line: &[u8]| words(line).map(|words| words.join("|".as_ref()).into_vec());
        for (line, expected) in [
            ("put a \t b\r", "put|a|b"),
            (r#"put 'a b' "c\td\101\u00e9""#, "put|a b|c\tdA\u{e9}"),
            ("get ''", "get|"),
            (r#"put a {"b":"c"}"#, r#"put|a|{"b":"c"}"#),
        ] {
            assert_eq!(cut(line.as_bytes()), Ok(expected.into()), "{line}");
        }
        for space in (' '..=char::MAX).filter(|c| c.is_whitespace() && *c != ' ').chain(['\x0b']) {
            let line = format!("del {space}a{space}b");
            assert_eq!(cut(line.as_bytes()), Ok(line.replace(' ', "|").into()), "{space:?}");
        }
        assert_eq!(cut(b"put \xff \"\xa0\""), Ok(b"put|\xff|\xa0".into()));
        for line in ["put 'a", "put \"a", "del \"a\"b", "del 'it''s'"] {
            assert!(cut(line.as_bytes()).is_err(), "{line}");
        }
    }
}
