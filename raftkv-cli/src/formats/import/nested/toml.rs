//! Builds the tree of a TOML file.

use super::{Node, check_depth};
use crate::formats::import::Problem;
use std::rc::Rc;
use toml::Spanned;
use toml::de::{DeTable, DeValue};

struct File<'a> {
    text: &'a str,
    /// The offset of each line break.
    line_ends: Vec<usize>,
}

pub(super) fn parse(text: &str) -> Result<Rc<Node>, Problem> {
    let file = File { text, line_ends: text.match_indices('\n').map(|(offset, _)| offset).collect() };
    let table = DeTable::parse(text).map_err(|error| {
        let line = file.line_of(error.span().map_or(0, |span| span.start));
        Problem::new(line, format!("invalid TOML: {}", error.message()))
    })?;
    file.table(table.get_ref(), 1, 1)
}

impl File<'_> {
    fn line_of(&self, offset: usize) -> u64 {
        1 + self.line_ends.partition_point(|end| *end < offset) as u64
    }

    fn table(&self, table: &DeTable<'_>, line: u64, depth: usize) -> Result<Rc<Node>, Problem> {
        let mut fields: Vec<_> = table.iter().collect();
        fields.sort_by_key(|(name, _)| name.span().start);
        let entries =
            fields.into_iter().map(|(name, value)| Ok((name.get_ref()[..].into(), self.convert(value, depth)?)));
        Node::folder(line, entries.collect::<Result<_, Problem>>()?)
    }

    fn convert(&self, value: &Spanned<DeValue<'_>>, depth: usize) -> Result<Rc<Node>, Problem> {
        let line = self.line_of(value.span().start);
        check_depth(depth, line)?;
        match value.get_ref() {
            DeValue::Table(table) => self.table(table, line, depth + 1),
            DeValue::Array(items) => {
                Node::list(line, items.iter().map(|item| self.convert(item, depth + 1)).collect::<Result<_, _>>()?)
            }
            DeValue::String(text) => Ok(Node::value(line, &text[..])),
            DeValue::Integer(_) | DeValue::Float(_) | DeValue::Boolean(_) | DeValue::Datetime(_) => {
                Ok(Node::value(line, &self.text[value.span()]))
            }
        }
    }
}
