//! YAML or JSON as a tree whose scalars keep their text.
//!
//! The setting decides whether `007` or `no` is a number, a boolean or text. Where YAML's versions
//! differ, this follows etcd's parser (`go.yaml.in/yaml/v2`): keys and merges (`<<`) apply in the
//! order written, and the later one wins.

use std::{collections::BTreeMap, rc::Rc};

use quorate_cli_common::flags::values::go_integer;
use quorate_sorted::SharedSort;
use serde_saphyr::granit_parser::{Event, Parser, ScalarStyle, StrInput, Tag, options};

/// The largest size of a document with all aliases expanded: bytes of scalars, and one per node.
const EXPANDED_BYTES_MAX: usize = 2 << 20;
/// The deepest nesting, with all aliases expanded. etcd's keys need four levels.
const NESTING_MAX: usize = 32;
/// The maximum number of comments that follow a value without a space. Each costs a pass over the
/// text.
const COMMENT_REPAIRS_MAX: usize = 64;

/// A line number, from 1, and the problem there. The message never quotes the file.
pub(super) type SyntaxError = (usize, String);

/// One value.
#[derive(Debug)]
pub(super) struct Node {
    pub(super) value: Value,
    /// It has an anchor, so it may exist only to be referenced elsewhere.
    pub(super) is_anchored: bool,
    expanded_bytes: usize,
    height: usize,
}

#[derive(Debug)]
pub(super) enum Value {
    Null,
    /// Unquoted: it may be a number or a boolean.
    Plain(String),
    Text(String),
    List(Vec<Rc<Node>>),
    /// Sorted bytewise by key, the order in which etcd applies keys that differ only in case.
    Map(Vec<Entry>),
}

/// A key of a map.
#[derive(Clone, Debug)]
pub(super) struct Entry {
    pub(super) key: Rc<str>,
    pub(super) line: usize,
    pub(super) node: Rc<Node>,
    /// A later duplicate of the key overrides this one.
    pub(super) is_replaced: bool,
}

/// Parses the documents in `text`. A malformed document after the first ends the list without an
/// error, since etcd reads only the first.
pub(super) fn documents(text: &str) -> Result<Vec<Rc<Node>>, SyntaxError> {
    let options = options! { emit_comments: false, block_scalar_eof_without_line_feed: true };
    let text = with_comments_set_off(text.trim_start_matches('\u{feff}'));
    let parser = Parser::new_from_str_with_options(&text, options);
    let mut reader = Reader { parser, anchors: BTreeMap::new(), line: 1, aliased_bytes: 0 };
    let mut documents = Vec::new();
    loop {
        match reader.node(0) {
            Ok(Some(document)) => documents.push(document),
            Err(error) if documents.is_empty() => return Err(error),
            Ok(None) | Err(_) => return Ok(documents),
        }
    }
}

/// etcd accepts `"text"#comment`, whereas YAML 1.2 requires a space before the comment.
fn with_comments_set_off(text: &str) -> String {
    let mut text = text.to_owned();
    for _ in 0..COMMENT_REPAIRS_MAX {
        let error = Parser::new_from_str(&text).find_map(Result::err);
        match error.and_then(|error| text.char_indices().nth(error.marker().index())) {
            Some((offset, '#')) => text.insert(offset, ' '),
            Some(_) | None => break,
        }
    }
    text
}

struct Reader<'t> {
    parser: Parser<'t, StrInput<'t>>,
    anchors: BTreeMap<usize, Rc<Node>>,
    /// The line of the last event.
    line: usize,
    /// The total expanded size of the aliases so far.
    aliased_bytes: usize,
}

impl Reader<'_> {
    /// The next node; `None` at the end of a list, a map or the text.
    fn node(&mut self, depth: usize) -> Result<Option<Rc<Node>>, SyntaxError> {
        self.check_depth(depth)?;
        let (value, anchor) = loop {
            let Some(event) = self.parser.next() else { return Ok(None) };
            let (event, span) = event.map_err(|error| {
                let line = error.marker().line();
                let column = error.marker().col() + 1;
                (line, format!("neither YAML nor JSON from here on (column {column})"))
            })?;
            self.line = span.start.line();
            #[allow(clippy::wildcard_enum_match_arm, reason = "the other events hold no value")]
            match event {
                Event::Scalar { value, style, anchor_id, tag, .. } => {
                    break (self.scalar(value.into_owned(), style, tag.as_deref())?, anchor_id);
                }
                Event::SequenceStart { anchor_id, .. } => break (self.list(depth)?, anchor_id),
                Event::MappingStart { anchor_id, .. } => break (self.map(depth)?, anchor_id),
                Event::Alias { anchor_id, .. } => return self.alias(anchor_id, depth).map(Some),
                Event::SequenceEnd { .. } | Event::MappingEnd { .. } | Event::StreamEnd { .. } => {
                    return Ok(None);
                }
                _ => {}
            }
        };
        let node = Rc::new(Node::new(value, anchor != 0));
        if node.is_anchored {
            self.anchors.insert(anchor, Rc::clone(&node));
        }
        Ok(Some(node))
    }

    fn scalar(
        &self,
        text: String,
        style: ScalarStyle,
        tag: Option<&Tag>,
    ) -> Result<Value, SyntaxError> {
        let is_plain = match tag.map(Tag::suffix) {
            None => matches!(style, ScalarStyle::Plain { .. }),
            Some("binary") => return Err(self.error("!!binary is not read: write the text itself")),
            Some(name) => matches!(name, "bool" | "float" | "int" | "merge" | "null"),
        };
        Ok(match text.as_str() {
            _ if !is_plain => Value::Text(text),
            "" | "~" | "null" | "Null" | "NULL" => Value::Null,
            _ => Value::Plain(text),
        })
    }

    fn alias(&mut self, anchor: usize, depth: usize) -> Result<Rc<Node>, SyntaxError> {
        let node = self.anchors.get(&anchor).cloned();
        let node = node.ok_or_else(|| self.error("an alias is inside its own anchor"))?;
        self.check_depth(depth + node.height)?;
        self.aliased_bytes += node.expanded_bytes;
        if self.aliased_bytes > EXPANDED_BYTES_MAX {
            return Err(
                self.error(&format!("aliases expand to more than {EXPANDED_BYTES_MAX} bytes"))
            );
        }
        Ok(node)
    }

    fn list(&mut self, depth: usize) -> Result<Value, SyntaxError> {
        let items = std::iter::from_fn(|| self.node(depth + 1).transpose());
        items.collect::<Result<_, _>>().map(Value::List)
    }

    fn map(&mut self, depth: usize) -> Result<Value, SyntaxError> {
        // The flag is set for entries that come from a merge.
        let mut entries: Vec<(Entry, bool)> = Vec::new();
        while let Some(key) = self.node(depth + 1)? {
            let line = self.line;
            let node = self.node(depth + 1)?.ok_or_else(|| self.error("a key has no value"))?;
            match &key.value {
                Value::Plain(key) if key == "<<" => {
                    let merged =
                        merged(&node).ok_or((line, "<< needs a map or maps".to_owned()))?;
                    entries.extend(merged.into_iter().map(|entry| (entry, true)));
                }
                Value::Plain(key) | Value::Text(key) => {
                    let key = key.as_str().into();
                    entries.push((Entry { key, line, node, is_replaced: false }, false));
                }
                Value::Null | Value::List(_) | Value::Map(_) => {
                    return Err((
                        line,
                        "a key must be a name; is this an unfilled template?".into(),
                    ));
                }
            }
        }
        entries.shared_sort_by(|(one, _), (other, _)| one.key.cmp(&other.key));
        let mut entries = entries.into_iter().peekable();
        let mut kept = Vec::new();
        while let Some((entry, is_merged)) = entries.next() {
            let is_replaced = entries.peek().is_some_and(|(next, _)| next.key == entry.key);
            // Overriding a merged key is intended, and needs no warning.
            if !(is_replaced && is_merged) {
                kept.push(Entry { is_replaced, ..entry });
            }
        }
        Ok(Value::Map(kept))
    }

    fn check_depth(&self, depth: usize) -> Result<(), SyntaxError> {
        if depth > NESTING_MAX {
            return Err(self.error(&format!("nested more than {NESTING_MAX} levels deep")));
        }
        Ok(())
    }

    fn error(&self, what: &str) -> SyntaxError {
        (self.line, what.to_owned())
    }
}

/// The entries that `<<: node` merges, weakest first: in a list of maps, the first one wins.
fn merged(node: &Rc<Node>) -> Option<Vec<Entry>> {
    let maps = if let Value::List(maps) = &node.value { maps } else { std::slice::from_ref(node) };
    let mut all = Vec::new();
    for map in maps.iter().rev() {
        let Value::Map(entries) = &map.value else { return None };
        all.extend(entries.iter().filter(|entry| !entry.is_replaced).cloned());
    }
    Some(all)
}

impl Node {
    fn new(value: Value, is_anchored: bool) -> Self {
        let add = |(bytes, height): (usize, usize), node: &Self| {
            (bytes + node.expanded_bytes, height.max(node.height + 1))
        };
        let (expanded_bytes, height) = match &value {
            Value::Null => (1, 0),
            Value::Plain(text) | Value::Text(text) => (1 + text.len(), 0),
            Value::List(items) => items.iter().fold((1, 0), |sum, item| add(sum, item)),
            Value::Map(entries) => entries
                .iter()
                .fold((1, 0), |(bytes, height), it| add((bytes + it.key.len(), height), &it.node)),
        };
        Self { value, is_anchored, expanded_bytes, height }
    }

    /// Whether it holds only Go's zero values, which templates write for unset fields.
    pub(super) fn is_zero(&self) -> bool {
        match &self.value {
            Value::Null => true,
            Value::Plain(text) => text == "0" || boolean(text) == Some(false),
            Value::Text(text) => text.is_empty(),
            Value::List(items) => items.is_empty(),
            Value::Map(entries) => entries.iter().all(|entry| entry.node.is_zero()),
        }
    }
}

/// The boolean that a plain scalar denotes in YAML 1.1.
pub(super) fn boolean(text: &str) -> Option<bool> {
    match text {
        "y" | "Y" | "yes" | "Yes" | "YES" | "true" | "True" | "TRUE" | "on" | "On" | "ON" => {
            Some(true)
        }
        "n" | "N" | "no" | "No" | "NO" | "false" | "False" | "FALSE" | "off" | "Off" | "OFF" => {
            Some(false)
        }
        _ => None,
    }
}

/// The whole number that a plain scalar stands for in YAML 1.1, in decimal digits. Helm writes
/// large ones as `8.589934592e+09`.
pub(super) fn whole_number(text: &str) -> Option<String> {
    if text.starts_with('_') {
        return None;
    }
    let text = text.replace('_', "");
    if let Some(number) = go_integer(&text, true) {
        return Some(number.to_string());
    }
    let number: f64 = text.parse().ok()?;
    (number.is_finite() && number.fract() == 0.0).then(|| number.to_string())
}
