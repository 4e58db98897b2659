//! Checks that the modules of the client and of the election recipes do not import each other in a cycle.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

/// For each module, the sibling modules that it refers to.
type Imports = BTreeMap<String, BTreeSet<String>>;

/// The source of a module and all its submodules, without comments.
fn source(path: &Path) -> String {
    if path.is_dir() {
        return fs::read_dir(path).unwrap().map(|entry| source(&entry.unwrap().path())).collect();
    }
    let text = fs::read_to_string(path).unwrap();
    text.lines().filter(|line| !line.trim_start().starts_with("//")).flat_map(|line| [line, "\n"]).collect()
}

/// The first segment of each path after `prefix`: `a` for `crate::a::X`, `a` and `b` for `crate::{a::X, b}`.
fn first_segments<'a>(source: &'a str, prefix: &str) -> Vec<&'a str> {
    let segment = |path: &'a str| {
        path.trim_start().split(|c: char| !c.is_alphanumeric() && c != '_').next().unwrap_or_default()
    };
    let mut found = Vec::new();
    for path in source.split(prefix).skip(1) {
        found.push(segment(path));
        let mut depth = 0;
        for (at, c) in path.char_indices() {
            depth += i32::from(c == '{') - i32::from(c == '}');
            match (depth, c) {
                (..=0, _) => break,
                (1, '{' | ',') => found.push(segment(&path[at + 1..])),
                _ => {}
            }
        }
    }
    found
}

/// The imports among the modules in `dir`, which refer to each other by one of `prefixes`. An item that is named
/// through a re-export in `index` counts as an import of its module.
fn imports(dir: &str, index: &str, prefixes: &[&str]) -> Imports {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(dir);
    let paths = fs::read_dir(&dir).unwrap().map(|entry| entry.unwrap().path());
    let modules: BTreeMap<String, String> = paths
        .filter(|path| !path.ends_with(index))
        .map(|path| (path.file_stem().unwrap().to_str().unwrap().to_owned(), source(&path)))
        .collect();
    let index = source(&dir.join(index));
    let mut owners = BTreeMap::new();
    for module in modules.keys() {
        owners.extend(
            first_segments(&index, &format!("use {module}::")).into_iter().map(|item| (item, module)),
        );
        owners.insert(module.as_str(), module);
    }
    owners.remove("");
    let imported = |(module, text): (&String, &String)| {
        let names = prefixes.iter().flat_map(|prefix| first_segments(text, prefix));
        let others = names.filter_map(|name| owners.get(name).copied()).filter(|&other| other != module);
        (module.clone(), others.cloned().collect())
    };
    modules.iter().map(imported).collect()
}

/// Removes the modules at the top and the bottom of the graph until only those in or between cycles remain.
fn cycles(mut imports: Imports) -> Imports {
    loop {
        let before = imports.clone();
        imports.retain(|module, uses| {
            uses.retain(|other| before.contains_key(other));
            !uses.is_empty() && before.values().any(|uses| uses.contains(module))
        });
        if imports == before {
            return imports;
        }
    }
}

/// Asserts that there is no cycle, and that the check would find one if `lower` imported `upper`.
fn assert_layered(mut imports: Imports, lower: &str, upper: &str) {
    assert_eq!(cycles(imports.clone()), Imports::new(), "import cycle; see the layers in ARCHITECTURE.md");
    imports.get_mut(lower).unwrap().insert(upper.to_owned());
    assert!(cycles(imports).contains_key(lower), "the imports from {upper} down to {lower} were not found");
}

#[test]
fn client_modules_have_no_import_cycle() {
    assert_layered(imports("zk-client/src", "lib.rs", &["crate::"]), "error", "builder");
    assert_layered(imports("zk-client/src/ops", "mod.rs", &["super::", "ops::"]), "create", "create_task");
}

#[test]
fn election_modules_have_no_import_cycle() {
    let imports = imports("recipes/src/election", "mod.rs", &["super::", "crate::", "election::"]);
    assert_layered(imports, "candidate", "latch");
}

#[test]
fn grouped_imports_are_expanded() {
    let mut found = first_segments("use crate::{a::{X, Y},\n b}; crate::c::f(d, e);", "crate::");
    found.retain(|name| !name.is_empty());
    assert_eq!(found, ["a", "b", "c"]);
}
