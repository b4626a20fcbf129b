//! Checks that the code in the pages is code that a test runs.
//!
//! A block with the tag `from=PATH` is an excerpt of that file, whose path starts at the root of the repository. The
//! block's lines must follow each other in the file, except that a line `// ...` or `# ...` skips any number of lines.
//! Indentation, empty lines and the markers of doc comments are ignored, so a page can also quote a doc test.

use crate::{Block, blocks, manual, markdown_files, root};

const SKIP_MARKERS: [&str; 2] = ["// ...", "# ..."];

/// The languages in which the manual may show no code of unknown origin.
const LANGUAGES: [&str; 4] = ["rust", "ts", "python", "wit"];

fn significant_lines(text: &str) -> Vec<&str> {
    let lines = text.lines().map(|line| {
        let line = line.trim();
        let line = line.strip_prefix("///").or_else(|| line.strip_prefix("//!")).unwrap_or(line);
        line.trim()
    });
    lines.filter(|line| !line.is_empty()).collect()
}

/// Returns the first part of an excerpt that the source does not have in its place.
fn missing_part(excerpt: &str, source: &str) -> Option<String> {
    let excerpt = significant_lines(excerpt);
    let source = significant_lines(source);

    let mut rest = source.as_slice();
    for part in excerpt.split(|line| SKIP_MARKERS.contains(line)).filter(|part| !part.is_empty()) {
        let Some(start) = rest.windows(part.len()).position(|lines| lines == part) else {
            return Some(part.join("\n"));
        };
        rest = &rest[start + part.len()..];
    }
    None
}

fn is_untested_code(block: &Block) -> bool {
    let is_code = LANGUAGES.iter().any(|language| block.has(language));
    let is_tested = ["from", "file", "append"].iter().any(|key| block.value(key).is_some());
    is_code && !is_tested && !block.has("no-test")
}

#[test]
fn excerpts_match_their_files() {
    let mut count = 0;
    let mut wrong = Vec::new();
    let mut pages = markdown_files(root());
    pages.retain(|page| std::fs::read_to_string(page).unwrap().contains(" from="));

    for page in pages {
        for block in blocks(&page) {
            let Some(path) = block.value("from") else { continue };
            count += 1;

            let Ok(source) = std::fs::read_to_string(root().join(path)) else {
                wrong.push(format!("{}: cannot read {path}", page.display()));
                continue;
            };
            if let Some(part) = missing_part(&block.lines.join("\n"), &source) {
                wrong.push(format!("{}: this is not in {path}:\n{part}", page.display()));
            }
        }
    }
    assert!(count > 20, "only {count} excerpts were found");
    assert!(wrong.is_empty(), "{}", wrong.join("\n\n"));
}

#[test]
fn all_code_in_the_manual_says_how_it_is_tested() {
    let mut wrong = Vec::new();
    for page in manual() {
        for block in blocks(&page).into_iter().filter(is_untested_code) {
            wrong.push(format!("{}:\n{}", page.display(), block.lines.join("\n")));
        }
    }
    assert!(wrong.is_empty(), "these blocks need from=, file=, append= or no-test:\n{}", wrong.join("\n\n"));
}

#[test]
fn an_excerpt_skips_lines_only_where_it_says_so() {
    let source = "one\n\n    two\n/// three\nfour";
    assert_eq!(missing_part("one\ntwo\nthree", source), None);
    assert_eq!(missing_part("# ...\none\n  // ...\nfour", source), None);

    assert_eq!(missing_part("one\nthree", source).as_deref(), Some("one\nthree"));
    assert_eq!(missing_part("four\n// ...\none", source).as_deref(), Some("one"));
    assert_eq!(missing_part("two\n// ...\ntwo", source).as_deref(), Some("two"));
    assert_eq!(missing_part("tw", source).as_deref(), Some("tw"));
}
