//! Checks that the folders of each crate form layers: sibling folders must not import each other in
//! a cycle, and no folder may grow into a long flat list.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

/// The crates whose folders are checked.
const CRATES: &[&str] = &[
    "client",
    "crates/pki",
    "crates/protocol",
    "crates/replica",
    "raftkv",
    "raftkv-cli",
    "tests/sim",
    "storage",
    "transport",
];

const ENTRIES_MAX: usize = 15;

/// A path from the root of a crate, such as `["node", "threads", "log"]`.
type ModulePath = Vec<String>;

/// For each folder, the sibling folders that it imports, each with one file that does so.
type Imports = BTreeMap<ModulePath, BTreeMap<ModulePath, PathBuf>>;

fn source_root(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap().join(name).join("src")
}

/// Returns all files and folders below `folder`.
fn descendants(folder: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
    entries
        .flat_map(|path| if path.is_dir() { [descendants(&path), vec![path]].concat() } else { vec![path] })
        .collect()
}

fn is_rust(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "rs")
}

/// Expands the path or the `use` tree at the start of `text` into `paths`, and returns the rest.
fn expand<'a>(text: &'a str, mut prefix: ModulePath, paths: &mut Vec<ModulePath>) -> &'a str {
    let text = text.trim_start();
    if let Some(mut rest) = text.strip_prefix('{') {
        loop {
            rest = expand(rest, prefix.clone(), paths);
            // This also skips `as NAME` and `*`.
            let (separator, after) = rest[rest.find([',', '}']).unwrap()..].split_at(1);
            if separator == "}" {
                return after;
            }
            rest = after;
        }
    }
    let (name, rest) = text.split_at(text.find(|c: char| !c.is_alphanumeric() && c != '_').unwrap_or(text.len()));
    match name {
        "" => {}
        "crate" => prefix.clear(),
        "super" => drop(prefix.pop()),
        _ => prefix.push(name.to_owned()),
    }
    match rest.strip_prefix("::") {
        Some(rest) => expand(rest, prefix, paths),
        None => {
            paths.push(prefix);
            rest
        }
    }
}

/// Returns the paths within the crate that a module names, outside of comments and unit tests.
fn named_paths(module: &ModulePath, source: &str) -> Vec<ModulePath> {
    let product = source.split("#[cfg(test)]\nmod tests {").next().unwrap();
    let code = product.lines().filter(|line| !line.trim_start().starts_with("//")).collect::<Vec<_>>().join("\n");
    let mut paths = Vec::new();
    for (start, _) in code.match_indices("crate::").chain(code.match_indices("super::")) {
        if !code[..start].ends_with("::") && !code[..start].ends_with("pub(in ") {
            expand(&code[start..], module.clone(), &mut paths);
        }
    }
    paths
}

fn imports_between_sibling_folders(root: &Path) -> Imports {
    let is_folder = |module: &[String]| root.join(module.join("/")).is_dir();
    let mut imports = Imports::new();
    for file in descendants(root).into_iter().filter(|path| is_rust(path) && !path.ends_with("tests.rs")) {
        let relative = file.strip_prefix(root).unwrap().with_extension("");
        let module: ModulePath =
            relative.iter().map(|part| part.to_str().unwrap().to_owned()).filter(|part| part != "mod").collect();
        for target in named_paths(&module, &fs::read_to_string(&file).unwrap()) {
            let Some(fork) = module.iter().zip(&target).position(|(own, other)| own != other) else { continue };
            let (from, to) = (&module[..=fork], &target[..=fork]);
            if is_folder(from) && is_folder(to) {
                imports.entry(from.to_vec()).or_default().insert(to.to_vec(), relative.clone());
            }
        }
    }
    imports
}

/// Describes each import that is part of a cycle.
fn cycles(imports: &Imports) -> Vec<String> {
    let reaches = |start: &ModulePath, goal: &ModulePath| {
        let (mut seen, mut waiting) = (BTreeSet::new(), vec![start]);
        while let Some(folder) = waiting.pop() {
            if seen.insert(folder) {
                waiting.extend(imports.get(folder).into_iter().flat_map(BTreeMap::keys));
            }
        }
        seen.contains(goal)
    };
    let edges = imports.iter().flat_map(|(from, targets)| targets.iter().map(move |(to, file)| (from, to, file)));
    edges
        .filter(|(from, to, _)| reaches(to, from))
        .map(|(from, to, file)| format!("{} imports {} in {}", from.join("/"), to.join("/"), file.display()))
        .collect()
}

#[test]
fn sibling_folders_do_not_import_each_other_in_a_cycle() {
    let mut found = Vec::new();
    for name in CRATES {
        let imports = imports_between_sibling_folders(&source_root(name));
        found.extend(cycles(&imports).iter().map(|import| format!("{name}: {import}")));
    }
    assert!(found.is_empty(), "these imports form cycles:\n  {}", found.join("\n  "));
}

#[test]
fn a_cycle_of_three_folders_is_found() {
    let root = tempfile::tempdir().unwrap();
    for (file, source) in [
        ("a/mod.rs", "use crate::{top, b::{self as bee, Thing}};"),
        ("b/inner.rs", "fn f() { super::super::c::g() }"),
        ("c/mod.rs", "use super::a::*;\nuse crate::a::X;\nuse crate::d::Y;"),
        ("d/mod.rs", "// crate::a\n#[cfg(test)]\nmod tests {\n    use crate::a::X;\n}"),
    ] {
        fs::create_dir_all(root.path().join(file).parent().unwrap()).unwrap();
        fs::write(root.path().join(file), source).unwrap();
    }
    assert_eq!(
        cycles(&imports_between_sibling_folders(root.path())),
        ["a imports b in a/mod", "b imports c in b/inner", "c imports a in c/mod"]
    );
}

#[test]
fn no_folder_is_a_long_flat_list() {
    let roots = CRATES.iter().map(|name| source_root(name));
    let folders = roots.flat_map(|root| [descendants(&root), vec![root]].concat()).filter(|path| path.is_dir());
    let modules = |folder: &Path| {
        let entries = fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
        entries.filter(|path| path.is_dir() || is_rust(path)).count()
    };
    let crowded: Vec<PathBuf> = folders.filter(|folder| modules(folder) > ENTRIES_MAX).collect();
    assert!(crowded.is_empty(), "group the modules of these folders by subject: {crowded:?}");
}

#[test]
fn the_server_uses_the_client_only_for_embedding_and_commands() {
    let root = source_root("raftkv");
    let is_exempt = |file: &Path| ["commands", "server/mod.rs"].iter().any(|path| file.starts_with(root.join(path)));
    let uses_client = |file: &Path| {
        let source = fs::read_to_string(file).unwrap();
        source.match_indices("client::").any(|(start, _)| !source[..start].ends_with([':', '_']))
    };
    let files = descendants(&root).into_iter().filter(|file| is_rust(file) && !is_exempt(file));
    let users: Vec<PathBuf> = files.filter(|file| uses_client(file)).collect();
    assert!(users.is_empty(), "move what these files share with the client to protocol or pki: {users:?}");
}

#[test]
fn an_api_reaches_the_state_and_the_log_only_with_a_ticket() {
    let forbidden = [
        "LocalNode",
        "local_node",
        "Executor",
        "ServerHost",
        "ServiceHost",
        "SharedState",
        "Inbox",
        "ReadQueue",
        "StatusReporter",
    ];
    let mut found = Vec::new();
    for file in descendants(&source_root("raftkv").join("api")).into_iter().filter(|file| is_rust(file)) {
        let source = fs::read_to_string(&file).unwrap();
        // hyper has a trait with the name of one of these types.
        let source = if source.contains("hyper::rt::Executor") { source.replace("Executor", "") } else { source };
        let words = source.split(|c: char| !c.is_alphanumeric() && c != '_');
        found.extend(words.filter(|word| forbidden.contains(word)).map(|word| format!("{word} in {}", file.display())));
    }
    assert!(found.is_empty(), "use a method of service::gate::Ticket instead: {found:#?}");
}
