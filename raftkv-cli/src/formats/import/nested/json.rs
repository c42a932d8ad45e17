//! Builds the tree of a JSON file.

use super::{Node, check_depth};
use crate::formats::import::Problem;
use crate::formats::import::json_document::{Document, Lines, Object, items, scalar};
use serde_json::value::RawValue;
use std::rc::Rc;

pub(super) fn parse(text: &str) -> Result<Rc<Node>, Problem> {
    Document::parse(text)?;
    let root: &RawValue = serde_json::from_str(text).map_err(|error| {
        Problem::new(error.line() as u64, "the file has several JSON values")
            .with_next("omit --flatten, or split the file")
    })?;
    convert(root, &mut Lines::new(text, 1), 1)
}

fn convert(value: &RawValue, lines: &mut Lines<'_>, depth: usize) -> Result<Rc<Node>, Problem> {
    let line = lines.of(value);
    // Only null has no text of its own.
    let text =
        |value| scalar(value).map(|it| it.unwrap_or_else(|| "null".to_owned())).map_err(|it| Problem::new(line, it));
    if let Some(object) = Object::of(value) {
        check_depth(depth, line)?;
        let entries =
            object.raw_fields().map(|(name, value)| Ok((text(name)?.into(), convert(value, lines, depth + 1)?)));
        Node::folder(line, entries.collect::<Result<_, Problem>>()?)
    } else if let Some(items) = items(value) {
        check_depth(depth, line)?;
        Node::list(line, items.map(|item| convert(item, lines, depth + 1)).collect::<Result<_, _>>()?)
    } else {
        Ok(Node::value(line, text(value)?))
    }
}
