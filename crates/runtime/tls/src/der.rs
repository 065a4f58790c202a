//! Splits and joins DER values without interpreting them. Source: ITU-T X.690, sections 8.1 and
//! 10.1.

use x509_parser::asn1_rs::{Any, FromDer};

pub(crate) const SEQUENCE: u8 = 0x30;

/// The content of one value, without its tag and length.
pub(crate) fn content(value: &[u8]) -> Option<&[u8]> {
    let (rest, value) = Any::from_der(value).ok()?;
    rest.is_empty().then_some(value.data)
}

/// The values inside a constructed one, each with its tag and length.
pub(crate) fn children(value: &[u8]) -> Option<Vec<&[u8]>> {
    let mut rest = content(value)?;
    let mut children = Vec::new();
    while !rest.is_empty() {
        let (after, _) = Any::from_der(rest).ok()?;
        children.push(rest.get(..rest.len() - after.len())?);
        rest = after;
    }
    Some(children)
}

/// One value whose content is `parts`, joined.
pub(crate) fn wrap(tag: u8, parts: &[&[u8]]) -> Vec<u8> {
    let content = parts.concat();
    let length = content.len().to_be_bytes().into_iter().skip_while(|byte| *byte == 0);
    let mut value = vec![tag];
    if let Ok(short @ ..0x80) = u8::try_from(content.len()) {
        value.push(short);
    } else {
        value.push(length.clone().fold(0x80, |count, _| count + 1));
        value.extend(length);
    }
    value.extend(content);
    value
}
