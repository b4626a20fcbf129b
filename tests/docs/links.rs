//! Checks the links in all Markdown files of the repository, and the manual's table of contents.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use crate::{markdown_files, root};

/// The lines outside fenced blocks.
fn prose(text: &str) -> impl Iterator<Item = &str> {
    let mut is_fenced = false;
    text.lines().filter(move |line| {
        let is_fence = line.trim_start().starts_with("```");
        is_fenced ^= is_fence;
        !is_fenced && !is_fence
    })
}

/// The targets of inline links and images, without those that have a scheme.
fn relative_links(text: &str) -> Vec<String> {
    let prose = prose(text).collect::<Vec<_>>().join("\n");
    let without_code: String = prose.split('`').step_by(2).collect();
    let targets = without_code.split("](").skip(1).filter_map(|rest| rest.split([')', ' ']).next());
    targets.filter(|target| !target.contains(':')).map(str::to_owned).collect()
}

/// The anchors of the headings, as both GitHub and mdBook derive them.
fn anchors(text: &str) -> BTreeSet<String> {
    let mut anchors = BTreeSet::new();
    for heading in prose(text).filter(|line| line.starts_with('#')) {
        let title = heading.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
        let base: String = title.chars().filter(|&c| c.is_alphanumeric() || c == '-' || c == '_').collect();
        let mut anchor = base.clone();
        let mut duplicates = 0;
        while !anchors.insert(anchor) {
            duplicates += 1;
            anchor = format!("{base}-{duplicates}");
        }
    }
    anchors
}

fn resolves(page: &Path, link: &str) -> bool {
    let (path, anchor) = link.split_once('#').unwrap_or((link, ""));
    let target = if path.is_empty() { page.to_owned() } else { page.parent().unwrap().join(path) };
    if anchor.is_empty() {
        return target.exists();
    }
    std::fs::read_to_string(target).is_ok_and(|text| anchors(&text).contains(anchor))
}

#[test]
fn relative_links_and_their_anchors_resolve() {
    let mut count = 0;
    let mut broken = Vec::new();
    for page in markdown_files(root()) {
        for link in relative_links(&std::fs::read_to_string(&page).unwrap()) {
            count += 1;
            if !resolves(&page, &link) {
                broken.push(format!("{}: {link}", page.strip_prefix(root()).unwrap().display()));
            }
        }
    }
    assert!(count > 200, "only {count} links were found");
    assert!(broken.is_empty(), "these links are broken:\n{}", broken.join("\n"));
}

/// The book is published without the repository.
#[test]
fn no_link_leaves_the_manual() {
    let docs = root().join("docs").canonicalize().unwrap();
    let mut leaving = Vec::new();
    for page in markdown_files(&docs) {
        for link in relative_links(&std::fs::read_to_string(&page).unwrap()) {
            let target = page.parent().unwrap().join(link.split('#').next().unwrap());
            if !target.canonicalize().is_ok_and(|target| target.starts_with(&docs)) {
                leaving.push(format!("{}: {link}", page.strip_prefix(&docs).unwrap().display()));
            }
        }
    }
    assert!(leaving.is_empty(), "name these files by their paths, without a link:\n{}", leaving.join("\n"));
}

/// These READMEs are copied into new projects and packages.
#[test]
fn a_readme_that_is_read_elsewhere_has_no_relative_link() {
    for dir in ["src/tools/project/templates", "guests/sdks", "clients/python", "clients/typescript"] {
        let pages = markdown_files(&root().join(dir));
        assert!(!pages.is_empty(), "{dir} has no README");
        for page in pages {
            let links = relative_links(&std::fs::read_to_string(&page).unwrap());
            assert!(links.is_empty(), "{}: {links:?}", page.display());
        }
    }
}

#[test]
fn the_table_of_contents_lists_every_page() {
    let docs = root().join("docs");
    let contents = docs.join("SUMMARY.md");
    let links = relative_links(&std::fs::read_to_string(&contents).unwrap());
    let listed: BTreeSet<PathBuf> = links.iter().map(|link| docs.join(link)).collect();

    let mut missing = markdown_files(&docs);
    missing.retain(|page| !listed.contains(page) && *page != contents);
    assert!(missing.is_empty(), "SUMMARY.md does not list {missing:?}");
}

#[test]
fn code_has_neither_links_nor_headings() {
    let text =
        "# The `kv` store, 2\n[`a`](a.md#b) `[c](d)` [e](https://e.example)\n```bash\n# f [g](h)\n```\n## I\n## I";
    assert_eq!(relative_links(text), ["a.md#b"]);
    assert_eq!(Vec::from_iter(anchors(text)), ["i", "i-1", "the-kv-store-2"]);
}
