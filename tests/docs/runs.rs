//! Splits a page that shows several languages into one run for each.
//!
//! A block with a tag such as `only=rust` belongs to the run of that language. All other blocks belong to every run.

use std::collections::BTreeSet;

use crate::{Block, root};

/// Blocks that run together, in one shell and one empty directory.
pub struct Run {
    /// The page's path, followed by the language if there is one: `docs/services/languages.md:rust`.
    pub name: String,
    pub blocks: Vec<Block>,
}

impl Run {
    /// Whether a value of `ZRAFT_PAGES` chooses this run.
    pub fn is_chosen_by(&self, wanted: &str) -> bool {
        wanted.split(',').any(|part| {
            let is_whole_path = root().join(part).is_file();
            if is_whole_path { self.name.starts_with(part) } else { self.name.contains(part) }
        })
    }
}

pub fn of_page(path: &str, blocks: &[Block]) -> Vec<Run> {
    let languages: BTreeSet<&str> = blocks.iter().filter_map(|block| block.value("only")).collect();
    if languages.is_empty() {
        return vec![Run { name: path.to_owned(), blocks: blocks.to_vec() }];
    }

    let mut runs = Vec::new();
    for language in languages {
        let own = blocks.iter().filter(|block| block.value("only").is_none_or(|only| only == language));
        runs.push(Run { name: format!("{path}:{language}"), blocks: own.cloned().collect() });
    }
    runs
}

#[test]
fn a_whole_path_chooses_only_its_page() {
    let run = |name: &str| Run { name: name.to_owned(), blocks: Vec::new() };
    assert!(run("README.md").is_chosen_by("README.md"));
    assert!(!run("guests/sdks/rust/README.md").is_chosen_by("README.md"));
    assert!(run("guests/sdks/rust/README.md").is_chosen_by("README.md,sdks/"));
    assert!(run("docs/start.md").is_chosen_by(""));
}

#[test]
fn each_language_runs_its_own_blocks_and_the_shared_ones() {
    let block = |tag: &str, line: &str| Block { tags: vec![tag.to_owned()], lines: vec![line.to_owned()] };
    let summarize = |blocks: &[Block]| -> Vec<String> {
        let lines = |run: &Run| run.blocks.iter().map(|block| block.lines.concat()).collect::<String>();
        of_page("page.md", blocks).iter().map(|run| format!("{} {}", run.name, lines(run))).collect()
    };

    let blocks = [block("bash", "a"), block("only=ts", "b"), block("only=rust", "c"), block("bash", "d")];
    assert_eq!(summarize(&blocks), ["page.md:rust acd", "page.md:ts abd"]);
    assert_eq!(summarize(&blocks[..1]), ["page.md a"]);
}
