//! The Rust programs that pages show.
//!
//! A program uses the ports and the files of the nodes that its page starts. So it is compiled into this test binary as
//! an ignored test, which the page's shell runs after the page's own commands.

use std::path::Path;

use crate::root;

/// Each page that shows a program, and the name of that program's module.
const PROGRAMS: [(&str, &str); 3] =
    [("README.md", "readme"), ("docs/guides/events.md", "events"), ("docs/guides/rust-client.md", "rust_client")];

macro_rules! program {
    ($name:ident) => {
        mod $name {
            include!(concat!(stringify!($name), ".rs"));

            #[test]
            #[ignore = "needs the nodes of its page, whose shell runs it"]
            fn run() {
                main().unwrap();
            }
        }
    };
}

program!(events);
program!(readme);
program!(rust_client);

/// Returns the shell command that runs a page's program, if the page has one.
pub fn command(page: &Path) -> Option<String> {
    let (_, name) = PROGRAMS.iter().find(|(path, _)| root().join(path) == page)?;
    let binary = std::env::current_exe().unwrap().display().to_string().replace('\'', r"'\''");
    // A filter that matches no test would succeed too, so look for the count.
    Some(format!("'{binary}' --ignored --exact programs::{name}::run --nocapture | grep ' 1 passed'"))
}

#[test]
fn pages_show_their_programs_whole() {
    for (page, name) in PROGRAMS {
        let program = std::fs::read_to_string(root().join(format!("tests/docs/programs/{name}.rs"))).unwrap();
        let blocks = crate::blocks(&root().join(page));
        let rust = blocks.iter().filter(|block| block.has("rust"));
        let shown: String = rust.map(|block| crate::plain(&block.lines.join("\n"))).collect();
        assert!(shown.contains(&crate::plain(&program)), "{page} does not show {name}.rs as it is");
    }
}
