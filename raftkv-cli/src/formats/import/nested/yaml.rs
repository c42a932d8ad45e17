//! Builds the tree of a YAML file, with its aliases and its merge keys (`<<`).

use super::{Content, Entries, Node, VALUES_MAX, check_depth};
use crate::formats::import::{Problem, excerpt};
use saphyr_parser::{Event, Parser, ScalarStyle};
use std::collections::{HashMap, HashSet};
use std::rc::Rc;

/// A mapping or a sequence whose end has not been read yet.
struct Open {
    line: u64,
    anchor: usize,
    is_mapping: bool,
    /// In a mapping, keys and values alternate.
    items: Vec<Item>,
}

#[derive(Clone)]
struct Item {
    node: Rc<Node>,
    kind: Kind,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Scalar,
    MergeKey,
    Mapping,
    Sequence,
}

/// Long names take memory too, so this many bytes of a copied name count as another key.
const NAME_BYTES: usize = 64;

/// The number of keys that have been copied into the tree. With aliases, a small file can copy millions.
#[derive(Default)]
struct Copied(usize);

impl Copied {
    fn add(&mut self, count: usize, line: u64) -> Result<(), Problem> {
        self.0 += count;
        match self.0 {
            0..=VALUES_MAX => Ok(()),
            _ => Err(Problem::new(line, format!("aliases and `<<` copy more than {VALUES_MAX} keys"))),
        }
    }
}

/// Returns `None` if the file has only comments.
pub(super) fn parse(text: &str, warnings: &mut Vec<String>) -> Result<Option<Rc<Node>>, Problem> {
    let mut open: Vec<Open> = Vec::new();
    let mut anchors: HashMap<usize, Item> = HashMap::new();
    let mut root = None;
    let mut first_tag = None;
    let mut copied = Copied::default();
    for parsed in Parser::new_from_str(text) {
        let (event, span) = parsed.map_err(|error| {
            let problem = Problem::new(error.marker().line() as u64, format!("invalid YAML: {}", error.info()));
            problem.with_next("correct that line; YAML is indented with spaces, and a value with `: ` needs quotes")
        })?;
        let line = span.start.line() as u64;
        if let Event::Scalar(.., Some(tag)) | Event::MappingStart(.., Some(tag)) | Event::SequenceStart(.., Some(tag)) =
            &event
            && tag.suffix != "str"
        {
            first_tag.get_or_insert((line, excerpt(&tag.suffix)));
        }
        let is_mapping = matches!(event, Event::MappingStart(..));
        let (item, anchor) = match event {
            Event::Scalar(text, style, anchor, _) => {
                let is_plain = style == ScalarStyle::Plain;
                let is_key = open.last().is_some_and(|parent| parent.is_mapping && parent.items.len() % 2 == 0);
                if is_key && is_plain && text.starts_with('\u{a0}') {
                    return Err(Problem::new(line, "the line is indented with no-break spaces, as on a web page")
                        .with_next("replace them with ordinary spaces"));
                }
                // The parser reports a value that is left out as `~`.
                let text = if is_plain && span.is_empty() { "" } else { &text[..] };
                let kind = if is_plain && text == "<<" { Kind::MergeKey } else { Kind::Scalar };
                (Item { node: Node::value(line, text), kind }, anchor)
            }
            Event::Alias(anchor) => (
                anchors
                    .get(&anchor)
                    .cloned()
                    .ok_or_else(|| Problem::new(line, "an alias refers to its own section"))?,
                0,
            ),
            Event::MappingStart(anchor, ..) | Event::SequenceStart(anchor, ..) => {
                check_depth(open.len() + 1, line)?;
                open.push(Open { line, anchor, is_mapping, items: Vec::new() });
                continue;
            }
            Event::MappingEnd | Event::SequenceEnd => {
                let ended = open.pop().expect("the parser ends only what it has started");
                let anchor = ended.anchor;
                (ended.close(&mut copied)?, anchor)
            }
            Event::Nothing | Event::StreamStart | Event::StreamEnd | Event::DocumentStart(_) | Event::DocumentEnd => {
                continue;
            }
        };
        if anchor != 0 {
            anchors.insert(anchor, item.clone());
        }
        if let Some(parent) = open.last_mut() {
            parent.items.push(item);
        } else if !matches!(&item.node.content, Content::Value(text) if text.is_empty())
            && root.replace(item.node.clone()).is_some()
        {
            return Err(Problem::new(item.node.line, "the file has a second document")
                .with_next("split the file at ---, and import each part with its own --add-prefix"));
        }
    }
    warnings.extend(first_tag.map(|(line, tag)| format!("line {line}: tags such as `{tag}` are ignored")));
    Ok(root)
}

impl Open {
    fn close(self, copied: &mut Copied) -> Result<Item, Problem> {
        if !self.is_mapping {
            let node = Node::list(self.line, self.items.into_iter().map(|item| item.node).collect())?;
            return Ok(Item { node, kind: Kind::Sequence });
        }
        let mut entries = Entries::new();
        let mut sources: Vec<&Node> = Vec::new();
        for [key, value] in self.items.as_chunks().0 {
            match (&key.node.content, &value.node.content) {
                (_, Content::Folder(list)) if key.kind == Kind::MergeKey && value.kind == Kind::Sequence => {
                    copied.add(list.len(), self.line)?;
                    sources.extend(list.iter().map(|(_, node)| &**node));
                }
                _ if key.kind == Kind::MergeKey => sources.push(&value.node),
                (Content::Value(name), _) => {
                    copied.add(name.len() / NAME_BYTES, self.line)?;
                    entries.push((name[..].into(), value.node.clone()));
                }
                (Content::Folder(_), _) => {
                    return Err(Problem::new(key.node.line, "a key is a section or a list")
                        .with_next("put quotes around text that begins with { or [, such as a template"));
                }
            }
        }
        // The mapping's own keys win, and then the sources in their order.
        let mut names: HashSet<Rc<str>> = entries.iter().map(|(name, _)| name.clone()).collect();
        for source in sources {
            let Content::Folder(merged) = &source.content else {
                return Err(Problem::new(self.line, "`<<` is followed by a value instead of a section"));
            };
            copied.add(merged.iter().map(|(name, _)| 1 + name.len() / NAME_BYTES).sum(), self.line)?;
            entries.extend(merged.iter().filter(|(name, _)| names.insert(name.clone())).cloned());
        }
        Ok(Item { node: Node::folder(self.line, entries)?, kind: Kind::Mapping })
    }
}
