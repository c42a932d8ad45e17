//! Builds the tree of a TOML file.

use super::{Node, check_depth};
use crate::formats::import::Problem;
use std::rc::Rc;
use std::thread;
use toml::Spanned;
use toml::de::{DeTable, DeValue};

/// The library limits dotted keys and inline tables separately, so its tree can be thousands of levels deep. It drops
/// that tree recursively.
const PARSER_STACK_BYTES: usize = 64 << 20;

struct File<'a> {
    text: &'a str,
    /// The offset of each line break.
    line_ends: Vec<usize>,
}

pub(super) fn parse(text: &str) -> Result<Rc<Node>, Problem> {
    let file = File { text, line_ends: text.match_indices('\n').map(|(offset, _)| offset).collect() };
    let parse = || {
        let table = DeTable::parse(text).map_err(|error| {
            let line = file.line_of(error.span().map_or(0, |span| span.start));
            Problem::new(line, format!("invalid TOML: {}", error.message()))
        })?;
        table.get_ref().values().try_for_each(|value| file.check_depths(value, 1)).map(|()| table)
    };
    let table = thread::scope(|scope| {
        let parser = thread::Builder::new().stack_size(PARSER_STACK_BYTES).spawn_scoped(scope, parse);
        parser.map_err(|cause| Problem::of_io(1, &cause))?.join().expect("the parser does not panic")
    })?;
    file.table(table.get_ref(), 1)
}

impl File<'_> {
    fn line_of(&self, offset: usize) -> u64 {
        1 + self.line_ends.partition_point(|end| *end < offset) as u64
    }

    fn check_depths(&self, value: &Spanned<DeValue<'_>>, depth: usize) -> Result<(), Problem> {
        check_depth(depth, self.line_of(value.span().start))?;
        let value = value.get_ref();
        let fields = value.as_table().into_iter().flat_map(|table| table.values());
        let items = value.as_array().into_iter().flat_map(|items| items.iter());
        fields.chain(items).try_for_each(|inner| self.check_depths(inner, depth + 1))
    }

    fn table(&self, table: &DeTable<'_>, line: u64) -> Result<Rc<Node>, Problem> {
        let mut fields: Vec<_> = table.iter().collect();
        fields.sort_by_key(|(name, _)| name.span().start);
        let entries = fields.into_iter().map(|(name, value)| Ok((name.get_ref()[..].into(), self.convert(value)?)));
        Node::folder(line, entries.collect::<Result<_, Problem>>()?)
    }

    fn convert(&self, value: &Spanned<DeValue<'_>>) -> Result<Rc<Node>, Problem> {
        let line = self.line_of(value.span().start);
        match value.get_ref() {
            DeValue::Table(table) => self.table(table, line),
            DeValue::Array(items) => {
                Node::list(line, items.iter().map(|item| self.convert(item)).collect::<Result<_, _>>()?)
            }
            DeValue::String(text) => Ok(Node::value(line, &text[..])),
            DeValue::Integer(_) | DeValue::Float(_) | DeValue::Boolean(_) | DeValue::Datetime(_) => {
                Ok(Node::value(line, &self.text[value.span()]))
            }
        }
    }
}
