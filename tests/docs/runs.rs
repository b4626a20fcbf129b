//! Splits a page that shows several languages into one run for each.
//!
//! A block with a tag such as `only=rust` belongs to the run of that language. All other blocks belong to every run.

use std::collections::BTreeSet;

use crate::Block;

/// Blocks that run together, in one shell and one empty directory.
pub struct Run {
    /// The page's path, followed by the language if there is one: `docs/recipes/lock.md:ts`.
    pub name: String,
    pub blocks: Vec<Block>,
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
