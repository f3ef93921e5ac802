//! Checks that the modules of each product crate import each other in one direction. Cargo does so for crates.
//! Also checks which crates need RocksDB.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

/// The path of a module in its crate.
type Module = Vec<String>;

/// Returns the paths that a `use` tree in `module` imports, from the root of the crate. Another crate is taken for a child
/// of `module`, whose import makes no cycle between siblings.
fn imported_paths(module: &Module, tree: &str) -> Vec<Module> {
    let (mut all, mut path, mut open) = (Vec::new(), Vec::new(), Vec::new());
    for piece in tree.split_inclusive(['{', '}', ',', ';']) {
        let (names, end) = piece.split_at(piece.len() - 1);
        let names = names.split("::").filter_map(|name| name.split_whitespace().next());
        path.extend(names.filter(|name| *name != "self").map(str::to_owned));
        if end == "{" {
            open.push(path.len());
            continue;
        }
        let ups = path.iter().take_while(|name| *name == "super").count();
        match path.first().map(String::as_str) {
            Some("crate") => all.push(path[1..].to_vec()),
            Some("super") => all.push([&module[..module.len() - ups], &path[ups..]].concat()),
            Some(_) => all.push([module.clone(), path.clone()].concat()),
            None => {}
        }
        if end == "}" {
            open.pop();
        }
        path.truncate(open.last().copied().unwrap_or(0));
    }
    all
}

#[derive(Default)]
struct Imports {
    /// Each importing module with the path that it imports.
    uses: Vec<(Module, Module)>,
    /// The path that each re-exported path stands for.
    exports: BTreeMap<Module, Module>,
}

fn imports(path: &Path, module: &Module, found: &mut Imports) {
    if path.is_dir() {
        for entry in fs::read_dir(path).unwrap() {
            let path = entry.unwrap().path();
            match path.file_stem().unwrap().to_str().unwrap() {
                name if name.ends_with("_test") || name == "tests" => {}
                "mod" | "lib" => imports(&path, module, found),
                name => imports(&path, &[&module[..], &[name.to_owned()]].concat(), found),
            }
        }
    } else if path.extension().is_some_and(|kind| kind == "rs") {
        let source = fs::read_to_string(path).unwrap();
        let paths = |keyword: &str| -> Vec<Module> {
            let trees = source.split(keyword).skip(1);
            trees
                .flat_map(|rest| imported_paths(module, rest.split_inclusive(';').next().unwrap()))
                .collect()
        };
        found
            .uses
            .extend(paths("\nuse ").into_iter().map(|other| (module.clone(), other)));
        for original in ["\npub use ", "\npub(crate) use ", "\npub(super) use "]
            .into_iter()
            .flat_map(paths)
        {
            let exported = module.iter().chain(original.last()).cloned().collect();
            found.exports.insert(exported, original);
        }
    }
}

/// Returns the imports between sibling modules, also through their parent's re-exports. The imports of a directory's files
/// count for the directory too.
fn sibling_imports(source: &Path) -> BTreeSet<(Module, Module)> {
    let mut found = Imports::default();
    imports(source, &Module::new(), &mut found);
    let uses = found.uses.iter().map(|(module, other)| (module, other));
    let originals = uses
        .clone()
        .filter_map(|(module, other)| Some((module, found.exports.get(other)?)));
    let siblings = uses.chain(originals).filter_map(|(module, other)| {
        let level = module.iter().zip(other).position(|(own, other)| own != other)?;
        Some((module[..=level].to_vec(), other[..=level].to_vec()))
    });
    siblings.collect()
}

#[test]
fn no_modules_import_each_other_in_a_cycle() {
    let broker = Path::new(env!("CARGO_MANIFEST_DIR"));
    assert_no_cycle(&broker.join("src"));
    for name in ["api", "api/client", "controller", "raft-store"] {
        assert_no_cycle(&broker.join("..").join(name).join("src"));
    }
    for entry in fs::read_dir(broker).unwrap() {
        let source = entry.unwrap().path().join("src");
        if source.exists() {
            assert_no_cycle(&source);
        }
    }
}

fn assert_no_cycle(source: &Path) {
    let mut left = sibling_imports(source);
    assert!(!left.is_empty(), "no imports were found in {}", source.display());
    loop {
        let (importing, imported): (BTreeSet<_>, BTreeSet<_>) = left.iter().cloned().unzip();
        let before = left.len();
        left.retain(|(from, to)| imported.contains(from) && importing.contains(to));
        if left.len() == before {
            break;
        }
    }
    let lines: Vec<_> = left
        .iter()
        .map(|(from, to)| format!("  {} imports {}", from.join("::"), to.join("::")))
        .collect();
    assert!(
        left.is_empty(),
        "modules in {} import each other in a cycle:\n{}\n\
         Move what both sides need into the lower module or a new one, or move the code that needs the upper module \
         into it. An inline `crate::` or `super::` path only hides the cycle.",
        source.display(),
        lines.join("\n")
    );
}

/// Adds the packages that a package needs to build, as `Cargo.toml` files of the workspace list them.
fn add_dependencies(name: &str, workspace: &toml::Table, found: &mut BTreeSet<String>) {
    let directory = workspace["workspace"]["dependencies"][name].get("path");
    if found.insert(name.to_owned())
        && let Some(directory) = directory.and_then(toml::Value::as_str)
    {
        let package = manifest(directory);
        for dependency in package["dependencies"].as_table().unwrap().keys() {
            add_dependencies(dependency, workspace, found);
        }
    }
}

fn manifest(directory: &str) -> toml::Table {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(directory);
    fs::read_to_string(path.join("Cargo.toml")).unwrap().parse().unwrap()
}

#[test]
fn command_line_does_not_depend_on_rocksdb() {
    let needs_rocksdb = |name| {
        let mut found = BTreeSet::new();
        add_dependencies(name, &manifest("."), &mut found);
        found.contains("rocksdb")
    };
    assert!(needs_rocksdb("flotilla-node") && !needs_rocksdb("flotilla-cli"));
}
