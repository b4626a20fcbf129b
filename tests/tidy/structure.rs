//! The shape of `src` and of the crates in `guests`: no large import cycles, and no directory that has become a heap of
//! files.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use crate::{is_test, root, rust_files};

/// The most files that may import each other in a cycle. Larger cycles are hard to understand.
const MAX_CYCLE: usize = 3;

/// The most source files directly in one directory of the modules that cover several subjects.
const MAX_LOOSE_FILES: usize = 16;

/// The modules of `src` that cover several subjects. The files of the others are the parts of one thing.
const GROUPED_MODULES: [&str; 7] = ["cli", "client", "server", "service", "store", "tools", "transport"];

/// A path from the crate root, such as `["server", "node", "peer"]`.
type ItemPath = Vec<String>;

/// The paths that a file names.
#[derive(Default)]
struct Uses {
    /// Those that its own code needs.
    imports: Vec<ItemPath>,
    /// What each `use` declaration makes available, by its name in this file.
    names: BTreeMap<String, ItemPath>,
}

/// The source directories of the Rust crates in `guests`.
fn guest_crates() -> Vec<PathBuf> {
    let groups = ["bundled", "examples", "sdks", "tools"].map(|group| root().join("guests").join(group));
    let members = groups.iter().flat_map(|group| group.read_dir().unwrap()).map(|entry| entry.unwrap().path());
    let crates = members.chain([root().join("guests/engine")]).filter(|dir| dir.join("Cargo.toml").exists());
    crates.map(|dir| dir.join("src")).collect()
}

fn module_path(src: &Path, file: &Path) -> ItemPath {
    let inside = file.strip_prefix(src).unwrap().with_extension("");
    let parts = inside.iter().map(|part| part.to_str().unwrap().to_owned());
    parts.filter(|part| !["mod", "lib"].contains(&part.as_str())).collect()
}

fn is_in_name(c: char) -> bool {
    c.is_alphanumeric() || c == '_'
}

/// Expands the braces of a `use` declaration: `a::{b, c::{d}}` is `a::b` and `a::c::d`.
fn expand(tree: &str) -> Vec<String> {
    let Some(close) = tree.find('}') else { return vec![tree.trim().to_owned()] };
    let open = tree[..close].rfind('{').unwrap();
    let start = tree[..open].rfind(['{', ',']).map_or(0, |at| at + 1);
    let prefix = tree[start..open].trim();
    let items = tree[open + 1..close].split(',').map(str::trim).filter(|item| !item.is_empty());
    let items: Vec<_> = items.map(|item| format!("{prefix}{item}")).collect();
    if start == 0 { items } else { expand(&format!("{}{}{}", &tree[..start], items.join(","), &tree[close + 1..])) }
}

/// Resolves a path as it is written in `module`.
fn absolute(written: &str, module: &[String]) -> ItemPath {
    let mut path = module.to_vec();
    for part in written.split("::").filter(|part| !part.is_empty()) {
        match part {
            "crate" => path.clear(),
            "super" => drop(path.pop()),
            "self" => {}
            name => path.push(name.to_owned()),
        }
    }
    path
}

/// Reads a file without its comments and tests. A re-export counts as an import only if the file's code uses the name.
fn uses(text: &str, module: &[String]) -> Uses {
    let text = text.split("mod tests {").next().unwrap();
    // A feature may have the name of a module.
    let mut lines = text.lines().map(str::trim).filter(|line| !line.starts_with("//") && !line.starts_with("#[cfg("));
    let (mut uses, mut code) = (Uses::default(), String::new());
    while let Some(line) = lines.next() {
        let declared = line.split_once("use ").filter(|(before, _)| before.is_empty() || before.starts_with("pub"));
        // A line of a long string may begin with the word too.
        let is_path = |tree: &str| tree.trim_start_matches(is_in_name).starts_with("::");
        let Some((visibility, tree)) = declared.filter(|(_, tree)| is_path(tree)) else {
            code.extend([line, "\n"]);
            continue;
        };
        let mut tree = tree.to_owned();
        while !tree.ends_with(';') {
            tree.push_str(lines.next().unwrap());
        }
        for item in expand(tree.trim_end_matches(';')) {
            let (written, alias) = item.split_once(" as ").map_or((&*item, None), |(path, alias)| (path, Some(alias)));
            let path = absolute(written, module);
            uses.imports.extend(visibility.is_empty().then(|| path.clone()));
            uses.names.extend(alias.or(path.last().map(String::as_str)).map(|name| (name.to_owned(), path.clone())));
        }
    }
    // A visibility names a module without importing it.
    let code = code.replace("pub(in crate::", "pub(in ");
    for written in code.split(|c| !is_in_name(c) && c != ':').map(|word| word.trim_matches(':')) {
        let first = written.split("::").next().unwrap();
        let is_in_child = || written != first && code.contains(&format!("mod {first};"));
        if ["crate::", "super::"].iter().any(|root| written.starts_with(root))
            || uses.names.contains_key(first)
            || is_in_child()
        {
            uses.imports.push(absolute(written, module));
        }
    }
    uses
}

/// The file that defines an item, found through re-exports. Items of other crates resolve to a file that names them.
fn defining_file<'a>(path: &[String], files: &'a BTreeMap<ItemPath, Uses>) -> &'a ItemPath {
    let (file, uses) = (0..=path.len()).rev().find_map(|length| files.get_key_value(&path[..length])).unwrap();
    match &path[file.len()..] {
        [name, rest @ ..] => match uses.names.get(name) {
            Some(source) if !source.starts_with(&path[..=file.len()]) => defining_file(&[source, rest].concat(), files),
            _ => file,
        },
        [] => file,
    }
}

fn reachable<'a>(from: &'a str, imports: &'a BTreeMap<String, BTreeSet<String>>) -> BTreeSet<&'a str> {
    let (mut seen, mut next) = (BTreeSet::new(), vec![from]);
    while let Some(file) = next.pop() {
        next.extend(imports[file].iter().map(String::as_str).filter(|other| seen.insert(*other)));
    }
    seen
}

#[test]
fn nested_braces_are_expanded() {
    assert_eq!(expand("a::{b, c::{self, d as e}, f,}"), ["a::b", "a::c::self", "a::c::d as e", "a::f"]);
}

/// The files that each file of a crate imports.
fn imports_of(src: &Path) -> BTreeMap<String, BTreeSet<String>> {
    let read = |file: &Path| {
        let module = module_path(src, file);
        let text = std::fs::read_to_string(file).unwrap();
        // Each `super` of generated bindings stays within their own nested modules.
        let is_generated = text.lines().take(3).any(|line| line.contains("DO NOT EDIT"));
        let uses = if is_generated { Uses::default() } else { uses(&text, &module) };
        (module, uses)
    };
    let sources = rust_files(src).into_iter().filter(|file| !is_test(file));
    let mut files: BTreeMap<_, _> = sources.map(|file| read(&file)).collect();
    // A program has no `lib.rs`.
    files.entry(ItemPath::new()).or_default();

    let imported = |uses: &Uses| uses.imports.iter().map(|path| defining_file(path, &files).join("::")).collect();
    files.iter().map(|(file, uses)| (file.join("::"), imported(uses))).collect()
}

/// Describes the cycles that are too large.
fn large_cycles(src: &Path, imports: &BTreeMap<String, BTreeSet<String>>) -> String {
    let reached: BTreeMap<_, _> = imports.keys().map(|file| (file.as_str(), reachable(file, imports))).collect();
    let cycle_of = |file: &str| reached[file].iter().copied().filter(|other| reached[other].contains(file)).collect();
    let cycles: BTreeSet<Vec<_>> = reached.keys().map(|file| cycle_of(file)).collect();

    let mut report = String::new();
    for cycle in cycles.iter().filter(|cycle| cycle.len() > MAX_CYCLE) {
        report += &format!("\n{} files of {} import each other:\n", cycle.len(), src.display());
        for file in cycle {
            let others: Vec<_> =
                cycle.iter().filter(|other| *other != file && imports[*file].contains(**other)).collect();
            report += &format!("  {file:?} imports {others:?}\n");
        }
    }
    report
}

#[test]
fn few_files_import_each_other_in_a_cycle() {
    for (crates, min_imports) in [(vec![root().join("src")], 1_000), (guest_crates(), 100)] {
        let mut count = 0;
        let mut report = String::new();
        for src in crates {
            let imports = imports_of(&src);
            count += imports.values().map(BTreeSet::len).sum::<usize>();
            report += &large_cycles(&src, &imports);
        }
        assert!(count > min_imports, "only {count} imports were found: does this test still parse the source?");
        assert!(report.is_empty(), "{report}");
    }
}

#[test]
fn files_are_grouped_by_subject() {
    let modules = GROUPED_MODULES.map(|module| root().join("src").join(module));
    let mut counts = BTreeMap::<_, usize>::new();
    for file in modules.into_iter().chain(guest_crates()).flat_map(|directory| rust_files(&directory)) {
        *counts.entry(file.parent().unwrap().to_owned()).or_default() += 1;
    }
    // One subject: each file is a part of the same loop.
    counts.retain(|directory, count| *count > MAX_LOOSE_FILES && !directory.ends_with("event_loop"));
    assert!(counts.is_empty(), "these have more than {MAX_LOOSE_FILES} files: {counts:#?}");
}

#[test]
fn guests_are_sorted_by_kind() {
    let entries = root().join("guests").read_dir().unwrap().map(Result::unwrap);
    // The links `sdk` and `service` are released paths.
    let directories = entries.filter(|entry| entry.file_type().unwrap().is_dir());
    let mut names: BTreeSet<_> = directories.map(|entry| entry.file_name().into_string().unwrap()).collect();
    names.remove("target");
    assert_eq!(Vec::from_iter(names), ["bundled", "dist", "engine", "examples", "sdks", "tools"]);
}
