//! The manual stays short enough to be read. Words are counted as `wc -w` counts them, code included.

use std::path::Path;

use crate::root;

/// The limit for the pages that users read through: all but the reference and the internals.
const MAX_GUIDE_WORDS: usize = 45_000;

const MAX_TOTAL_WORDS: usize = 75_000;

const ADVICE: &str = "cut a topic or a repetition, or move details beside the code";

/// Counts the words of a page, or of all pages below a directory.
fn words(path: &Path) -> usize {
    if path.is_dir() {
        path.read_dir().unwrap().map(|entry| words(&entry.unwrap().path())).sum()
    } else if path.extension().is_some_and(|extension| extension == "md") {
        std::fs::read_to_string(path).unwrap().split_whitespace().count()
    } else {
        0
    }
}

#[test]
fn the_manual_keeps_to_its_word_limits() {
    let docs = root().join("docs");
    let total = words(&docs);
    let guides = total - words(&docs.join("reference")) - words(&docs.join("internals"));

    assert!(guides > 0, "no pages were found");
    assert!(guides <= MAX_GUIDE_WORDS, "the guides have {guides} words, more than {MAX_GUIDE_WORDS}: {ADVICE}");
    assert!(total <= MAX_TOTAL_WORDS, "the manual has {total} words, more than {MAX_TOTAL_WORDS}: {ADVICE}");
}
