//! A decoded value, and how it is printed: as JSON, or as lines that resemble YAML.

use base64::{Engine, prelude::BASE64_STANDARD};
use quorate_cli_common::go;
use serde::{Serialize, Serializer};
use serde_json::Value;

/// Further in, a text of several lines is quoted, so that indentation does not multiply its size.
const BLOCK_INDENT_MAX: usize = 16;

/// A field's content.
#[derive(Debug)]
pub(super) enum Node {
    Text(String),
    Bytes(Vec<u8>),
    /// A number, a boolean or null.
    Literal(Value),
    List(Vec<Self>),
    Map(Vec<(String, Self)>),
}

/// The bytes as text, if their only control characters are tabs and line ends.
pub(super) fn plain_text(bytes: &[u8]) -> Option<&str> {
    let is_plain = |c: char| !c.is_control() || matches!(c, '\t' | '\n' | '\r');
    str::from_utf8(bytes).ok().filter(|text| text.chars().all(is_plain))
}

/// Whether the text can be printed unquoted, line by line.
fn is_printable(text: &str) -> bool {
    text.chars().all(|c| !go::is_invisible(c) || matches!(c, '\t' | '\n'))
}

impl Node {
    /// Text if the bytes are.
    pub(super) fn of_bytes(bytes: &[u8]) -> Self {
        plain_text(bytes)
            .map_or_else(|| Self::Bytes(bytes.to_vec()), |it| Self::Text(it.to_owned()))
    }

    /// The lines of a whole value, each after `indent` blanks.
    pub(super) fn lines(&self, indent: usize) -> Vec<String> {
        let blanks = " ".repeat(indent);
        let mut lines = Vec::new();
        if let Self::Map(fields) = self {
            write_fields(fields, &blanks, indent, &mut lines);
        } else if let Self::Text(text) = self
            && is_printable(text)
        {
            lines.extend(text.lines().map(|line| format!("{blanks}{line}")));
        } else {
            lines.push(format!("{blanks}{}", self.word()));
        }
        lines
    }

    /// `lead` is the line so far, which ends with a field's colon or an item's dash at `indent`.
    fn write(&self, lead: String, indent: usize, lines: &mut Vec<String>) {
        let is_item = lead.ends_with('-');
        let inner = " ".repeat(indent + 2);
        match self {
            Self::Map(fields) if !fields.is_empty() && is_item => {
                write_fields(fields, &format!("{lead} "), indent + 2, lines);
            }
            Self::Map(fields) if !fields.is_empty() => {
                lines.push(lead);
                write_fields(fields, &inner, indent + 2, lines);
            }
            Self::List(items) if !items.is_empty() => {
                lines.push(lead);
                let indent = if is_item { indent + 2 } else { indent };
                for item in items {
                    item.write(format!("{:indent$}-", ""), indent, lines);
                }
            }
            Self::Text(text)
                if text.contains('\n') && is_printable(text) && indent <= BLOCK_INDENT_MAX =>
            {
                lines.push(format!("{lead} {}", if text.ends_with('\n') { "|" } else { "|-" }));
                lines.extend(text.lines().map(|line| format!("{inner}{line}")));
            }
            Self::Text(_) | Self::Bytes(_) | Self::Literal(_) | Self::List(_) | Self::Map(_) => {
                lines.push(format!("{lead} {}", self.word()));
            }
        }
    }

    /// A scalar, or an empty collection. A text is quoted if it could be misread.
    pub(super) fn word(&self) -> String {
        match self {
            Self::Text(text) => {
                let is_literal = text.chars().all(|c| c.is_ascii_digit() || matches!(c, '.' | '-'))
                    || ["true", "false", "null", "[]", "{}"].contains(&text.as_str());
                let is_odd = text.starts_with(['"', '|', ' '])
                    || text.ends_with(' ')
                    || text.contains(go::is_invisible);
                if is_literal || is_odd {
                    go::quoted_visibly(text.as_bytes())
                } else {
                    text.clone()
                }
            }
            Self::Bytes(bytes) => go::quoted_visibly(bytes),
            Self::Literal(value) => value.to_string(),
            Self::List(_) => "[]".to_owned(),
            Self::Map(_) => "{}".to_owned(),
        }
    }
}

/// The first field follows `first`, and the others `indent` blanks.
fn write_fields(fields: &[(String, Node)], first: &str, indent: usize, lines: &mut Vec<String>) {
    let blanks = " ".repeat(indent);
    for (index, (name, node)) in fields.iter().enumerate() {
        let is_odd =
            name.is_empty() || name.contains(|c: char| go::is_invisible(c) || " \"".contains(c));
        let name = if is_odd { go::quoted_visibly(name.as_bytes()) } else { name.clone() };
        node.write(format!("{}{name}:", if index == 0 { first } else { &blanks }), indent, lines);
    }
}

impl Serialize for Node {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Text(text) => text.serialize(serializer),
            Self::Bytes(bytes) => {
                serializer.collect_map([("base64", BASE64_STANDARD.encode(bytes))])
            }
            Self::Literal(value) => value.serialize(serializer),
            Self::List(items) => items.serialize(serializer),
            Self::Map(fields) => serializer.collect_map(fields.iter().map(|it| (&it.0, &it.1))),
        }
    }
}
