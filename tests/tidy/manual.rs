//! The documents stay short enough to be read. Words are counted as `wc -w` counts them, code included.

use std::path::Path;

use crate::root;

/// The limit for the pages that users read through.
const MAX_GUIDE_WORDS: usize = 45_000;
/// The parts of the manual that are no guides.
const FOR_LOOKUP: [&str; 3] = ["reference", "internals", "changelog.md"];

/// The limit for all Markdown of the repository, so that moving a page gains nothing.
const MAX_WORDS: usize = 123_800;
const GENERATED_DIRS: [&str; 3] = ["book", "node_modules", "target"];

/// Counts the words of a page, or of all pages below a directory. Links to others count nothing.
fn words(path: &Path) -> usize {
    let kind = path.symlink_metadata().unwrap().file_type();
    if kind.is_dir() {
        let is_source = |name: &str| !name.starts_with('.') && !GENERATED_DIRS.contains(&name);
        let entries = path.read_dir().unwrap().map(Result::unwrap);
        entries.filter(|entry| is_source(&entry.file_name().to_string_lossy())).map(|entry| words(&entry.path())).sum()
    } else if kind.is_file() && path.extension().is_some_and(|extension| extension == "md") {
        std::fs::read_to_string(path).unwrap().split_whitespace().count()
    } else {
        0
    }
}

#[test]
fn the_guides_keep_to_their_word_limit() {
    let docs = root().join("docs");
    let guides = words(&docs) - FOR_LOOKUP.iter().map(|part| words(&docs.join(part))).sum::<usize>();

    assert!(guides > 0, "no pages were found");
    assert!(
        guides <= MAX_GUIDE_WORDS,
        "the guides have {guides} words, more than {MAX_GUIDE_WORDS}: cut a repetition, or move details into the reference"
    );
}

#[test]
fn all_pages_together_keep_to_their_word_limit() {
    let all = words(root());
    assert!(all <= MAX_WORDS, "all Markdown has {all} words, more than {MAX_WORDS}: look for a fact that stands twice");
}
