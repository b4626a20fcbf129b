//! The guides stay short enough to be read. Words are counted as `wc -w` counts them, code included.

use std::path::Path;

use crate::root;

/// The limit for the pages that users read through: all but the reference and the internals.
const MAX_GUIDE_WORDS: usize = 45_000;

const ADVICE: &str = "cut a topic or a repetition, or move details into the reference";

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
fn the_guides_keep_to_their_word_limit() {
    let docs = root().join("docs");
    let guides = words(&docs) - words(&docs.join("reference")) - words(&docs.join("internals"));

    assert!(guides > 0, "no pages were found");
    assert!(guides <= MAX_GUIDE_WORDS, "the guides have {guides} words, more than {MAX_GUIDE_WORDS}: {ADVICE}");
}
