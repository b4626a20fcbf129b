//! The Rust programs that pages show, with the tag `from=tests/docs/programs/NAME.rs`.
//!
//! A program uses the nodes, files and variables that its page sets up. So it is compiled into this test binary as an
//! ignored test, which the page's shell runs after the page's own commands.

use std::collections::BTreeSet;

use crate::{Block, blocks, pages};

/// The names of all programs, in alphabetical order.
const PROGRAMS: [&str; 6] = ["events", "locks", "readme", "rust_client", "sessions", "testing"];

macro_rules! program {
    ($name:ident $(, $api:ident)?) => {
        mod $name {
            $(use super::$api;)?
            include!(concat!(stringify!($name), ".rs"));

            #[test]
            #[ignore = "needs what its page sets up, whose shell runs it"]
            fn run() {
                main().unwrap();
            }
        }
    };
}

program!(events);
program!(locks);
program!(readme, tally_api);
program!(rust_client, tally_api);
program!(sessions);

mod tally_api;
// This one is a test already.
mod testing;

/// Returns the name of the program that a block is from.
fn program_of(block: &Block) -> Option<&str> {
    block.value("from")?.strip_prefix("tests/docs/programs/")?.strip_suffix(".rs")
}

/// Returns the shell commands that run the programs which these blocks show.
pub fn commands(blocks: &[Block]) -> Vec<String> {
    let names: BTreeSet<_> = blocks.iter().filter_map(program_of).collect();
    let binary = std::env::current_exe().unwrap().display().to_string().replace('\'', r"'\''");
    // A filter that matches no test would succeed too, so look for the count.
    let command = |name| format!("'{binary}' --ignored programs::{name}:: --nocapture | grep ' 1 passed'");
    names.into_iter().map(command).collect()
}

#[test]
fn every_program_has_a_page_that_runs_it() {
    let blocks: Vec<_> = pages().iter().flat_map(|page| blocks(page)).collect();
    let shown: BTreeSet<_> = blocks.iter().filter_map(program_of).collect();
    assert_eq!(Vec::from_iter(shown), PROGRAMS);
}
