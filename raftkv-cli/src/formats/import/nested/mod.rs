//! Configuration files with sections and lists, which become folders of keys.
//!
//! ```text
//! db:
//!   host: db1          db/host = db1
//!   ports: [1, 2]      db/ports/0 = 1, db/ports/1 = 2
//! ```
//!
//! Every value keeps the text that it has in the file, so `007`, `1.10` and `no` are not converted.

mod json;
mod toml;
mod yaml;

use super::pair::Pair;
use super::text::utf8;
use super::{FileFormat, PairSink, Problem, WHOLE_FILE_BYTES_MAX, excerpt};
use std::collections::HashSet;
use std::io::Read;
use std::rc::Rc;

/// These files are parsed into a tree, which needs many times their size.
const FILE_BYTES_MAX: usize = 4 << 20;
const DEPTH_MAX: usize = 64;
/// A file of the largest size has fewer values than this, unless its aliases repeat them.
const VALUES_MAX: usize = FILE_BYTES_MAX / 2;

/// A value or a folder. Aliases share it.
struct Node {
    line: u64,
    /// The number of folders on the longest path down from here.
    depth: usize,
    content: Content,
}

enum Content {
    Value(String),
    Folder(Entries),
}

type Entries = Vec<(Rc<str>, Rc<Node>)>;

impl Node {
    fn value(line: u64, text: impl Into<String>) -> Rc<Node> {
        Rc::new(Node { line, depth: 0, content: Content::Value(text.into()) })
    }

    fn folder(line: u64, entries: Entries) -> Result<Rc<Node>, Problem> {
        let depth = 1 + entries.iter().map(|(_, node)| node.depth).max().unwrap_or(0);
        check_depth(depth, line)?;
        Ok(Rc::new(Node { line, depth, content: Content::Folder(entries) }))
    }

    fn list(line: u64, items: Vec<Rc<Node>>) -> Result<Rc<Node>, Problem> {
        Node::folder(
            line,
            items.into_iter().enumerate().map(|(index, item)| (index.to_string().into(), item)).collect(),
        )
    }
}

fn check_depth(depth: usize, line: u64) -> Result<(), Problem> {
    match depth {
        0..=DEPTH_MAX => Ok(()),
        _ => Err(Problem::new(line, format!("sections and lists can be nested {DEPTH_MAX} levels deep"))),
    }
}

/// Passes the values of a JSON, YAML or TOML file to `take`, but none of them if the file has an error.
pub(super) fn read(
    input: impl Read,
    format: FileFormat,
    flatten: bool,
    take: PairSink<'_>,
    warnings: &mut Vec<String>,
) -> Result<(), Problem> {
    let mut bytes = Vec::new();
    input.take(FILE_BYTES_MAX as u64 + 1).read_to_end(&mut bytes).map_err(|cause| Problem::of_io(1, &cause))?;
    if bytes.len() > FILE_BYTES_MAX {
        let cause = format!("a file with sections is limited to {FILE_BYTES_MAX} bytes");
        return Err(Problem::new(1, cause).with_next("use NDJSON or CSV, which have no size limit, or split the file"));
    }
    // Editors count a carriage return alone as a line break too.
    let text = utf8(&bytes, 1)?.replace("\r\n", "\n").replace('\r', "\n");
    let root = if format == FileFormat::Yaml {
        yaml::parse(&text, warnings)?
    } else if format == FileFormat::Toml {
        Some(toml::parse(&text)?)
    } else {
        Some(json::parse(&text)?)
    };
    let Some(root) = root else { return Ok(()) };
    let Content::Folder(entries) = &root.content else {
        return Err(Problem::new(root.line, "the file has a single value without a key"));
    };
    if let Some((name, node)) = entries.iter().find(|(_, node)| node.depth > 0).filter(|_| !flatten) {
        let name = excerpt(name);
        return Err(Problem::new(node.line, format!("`{name}` is a section or a list"))
            .with_next(format!("--flatten, which imports it as a folder of keys that begin with {name}/")));
    }
    let mut check = Walk { take: &mut |_, _| true, values: 0, bytes: 0, first_empty: None, first_repeated: None };
    check.visit(&root, &mut String::new())?;
    warnings.extend(check.first_empty.map(|key| format!("empty sections and lists, such as `{key}`, become no key")));
    warnings.extend(check.first_repeated.map(|key| format!("the section `{key}` occurs twice, and both are imported")));
    let mut delivery = Walk { take, values: 0, bytes: 0, first_empty: None, first_repeated: None };
    delivery.visit(&root, &mut String::new()).map(drop)
}

struct Walk<'a> {
    take: PairSink<'a>,
    values: usize,
    bytes: usize,
    first_empty: Option<String>,
    first_repeated: Option<String>,
}

impl Walk<'_> {
    /// Returns whether to continue. `folder` is empty, or ends with a slash.
    fn visit(&mut self, node: &Node, folder: &mut String) -> Result<bool, Problem> {
        let Content::Folder(entries) = &node.content else { return Ok(true) };
        let start = folder.len();
        let mut sections = HashSet::new();
        for (name, child) in entries {
            folder.truncate(start);
            folder.push_str(name);
            self.values += 1;
            self.bytes += folder.len() + if let Content::Value(text) = &child.content { text.len() } else { 0 };
            if self.values > VALUES_MAX || self.bytes as u64 > WHOLE_FILE_BYTES_MAX {
                let cause = format!("the file expands to more than {VALUES_MAX} keys or {WHOLE_FILE_BYTES_MAX} bytes");
                return Err(Problem::new(child.line, cause).with_next("use fewer aliases, or split the file"));
            }
            let continues = match &child.content {
                Content::Value(text) => {
                    let pair = Pair::new(folder.clone(), text.clone()).map_err(|it| Problem::new(child.line, it))?;
                    (self.take)(child.line, pair)
                }
                Content::Folder(inner) => {
                    if inner.is_empty() {
                        self.first_empty.get_or_insert_with(|| excerpt(folder));
                    } else if !sections.insert(name) {
                        self.first_repeated.get_or_insert_with(|| excerpt(folder));
                    }
                    folder.push('/');
                    self.visit(child, folder)?
                }
            };
            if !continues {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

#[cfg(test)]
mod tests;
