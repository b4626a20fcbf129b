//! Checks README.md, the manual in `docs/` and some pages beside the code: their commands, their code and their links.
//!
//! All `bash` blocks of a page run in order, in one shell, in an empty directory, with this build's `zraft`. If a
//! command is followed by a comment that is just a number, it must print that number. A block is tagged `no-test` if a
//! test cannot run it, and `ci` if `.ci/run` runs it. A page that shows several languages runs once for each.
//!
//! Some pages build components, which needs a toolchain for wasm. So this runs only by name: `cargo test --test docs`.
//! `ZRAFT_PAGES=tutorial,concepts/` runs the commands of only those pages whose paths contain one of these parts.
//! A whole path, such as `README.md`, chooses only that page. `ZRAFT_PAGES=languages.md:rust` chooses one language.

mod compiler_messages;
mod examples;
mod excerpts;
mod links;
mod programs;
mod runs;

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// The time limit for one page, in seconds. Most of the time goes into building components.
const PAGE_TIMEOUT: &str = "1200";

/// The pages outside the manual whose commands run too.
const PAGES_BESIDE_CODE: &[&str] = &[
    "guests/examples/booking/README.md",
    "guests/examples/election/README.md",
    "guests/examples/jobs/README.md",
    "guests/examples/locks/README.md",
    "guests/examples/orders/README.md",
    "guests/examples/scheduler/README.md",
];

/// A fenced block: the words after the opening fence, and the lines.
#[derive(Clone)]
struct Block {
    tags: Vec<String>,
    lines: Vec<String>,
}

impl Block {
    fn has(&self, tag: &str) -> bool {
        self.tags.iter().any(|own| own == tag)
    }

    /// Whether the block has commands for the page's shell.
    fn is_run(&self) -> bool {
        self.has("bash") && !self.has("no-test") && !self.has("ci")
    }

    /// Returns the value in a tag such as `file=src/lib.rs`.
    fn value(&self, key: &str) -> Option<&str> {
        self.tags.iter().find_map(|tag| tag.strip_prefix(key)?.strip_prefix('='))
    }
}

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

/// The Markdown files in a directory and below it, without those of build output and installed packages.
fn markdown_files(dir: &Path) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for entry in dir.read_dir().unwrap().map(Result::unwrap) {
        let name = entry.file_name().to_string_lossy().into_owned();
        let kind = entry.file_type().unwrap();
        if kind.is_dir() && !name.starts_with('.') && !["book", "node_modules", "target"].contains(&name.as_str()) {
            files.extend(markdown_files(&entry.path()));
        } else if kind.is_file() && name.ends_with(".md") {
            files.push(entry.path());
        }
    }
    files.sort();
    files
}

fn manual() -> Vec<PathBuf> {
    let mut pages = vec![root().join("README.md")];
    pages.extend(markdown_files(&root().join("docs")));
    pages
}

fn pages() -> Vec<PathBuf> {
    let mut pages = manual();
    pages.extend(PAGES_BESIDE_CODE.iter().map(|path| root().join(path)));
    pages
}

fn blocks(page: &Path) -> Vec<Block> {
    let text = std::fs::read_to_string(page).unwrap();
    let (mut blocks, mut open) = (Vec::new(), None::<Block>);
    for line in text.lines() {
        match (line.strip_prefix("```"), &mut open) {
            (Some(_), Some(_)) => blocks.extend(open.take()),
            (Some(tags), None) => {
                let tags: Vec<_> = tags.split_whitespace().map(str::to_owned).collect();
                assert!(!tags.is_empty(), "{}: a block has no language", page.display());
                open = Some(Block { tags, lines: Vec::new() });
            }
            (None, Some(block)) => block.lines.push(line.to_owned()),
            (None, None) => {}
        }
    }
    assert!(open.is_none(), "{}: a block has no end", page.display());
    blocks
}

/// Rewrites a command so that it fails unless it prints the number in its comment.
fn checked(line: &str) -> String {
    match line.rsplit_once(" # ") {
        Some((command, output)) if output.parse::<u64>().is_ok() => format!("[ \"$({})\" = {output} ]", command.trim()),
        _ => line.to_owned(),
    }
}

fn run_script(name: &str, script: &str) {
    let dir = tempfile::tempdir().unwrap();
    let bin_dir = Path::new(env!("CARGO_BIN_EXE_zraft")).parent().unwrap();
    let path = format!("{}:{}", bin_dir.display(), std::env::var("PATH").unwrap());
    // Whatever happens, nodes that were started in the background end with the shell.
    let script = format!("set -euo pipefail\ntrap 'kill $(jobs -p) 2>/dev/null || true; wait' EXIT\n{script}");
    let status = Command::new("timeout")
        .args([PAGE_TIMEOUT, "bash", "-c", &script])
        .current_dir(dir.path())
        .env("PATH", path)
        .env("CHECKOUT", root())
        // The projects of all pages are built with the same dependencies.
        .env("CARGO_TARGET_DIR", concat!(env!("CARGO_MANIFEST_DIR"), "/guests/target/docs"))
        .stdin(Stdio::null())
        .status()
        .unwrap();
    assert!(status.success(), "{name}: a command has failed, {status}");
}

#[test]
fn commands_do_what_the_pages_say() {
    let mut count = 0;
    let wanted = std::env::var("ZRAFT_PAGES").unwrap_or_default();

    for page in pages() {
        let path = page.strip_prefix(root()).unwrap().to_string_lossy();
        for run in runs::of_page(&path, &blocks(&page)).into_iter().filter(|run| run.is_chosen_by(&wanted)) {
            let programs = programs::commands(&run.blocks);
            let blocks = examples::expand(run.blocks);
            let shell = blocks.iter().filter(|block| block.is_run());
            let mut lines: Vec<_> = shell.flat_map(|block| &block.lines).map(|line| checked(line)).collect();
            lines.extend(programs);

            count += lines.len();
            if !lines.is_empty() {
                run_script(&run.name, &examples::script(&lines));
            }
        }
    }
    assert!(count > if wanted.is_empty() { 30 } else { 0 }, "only {count} lines were found");
}

#[test]
fn ci_runs_the_commands_that_are_left_to_it() {
    let ci = std::fs::read_to_string(root().join(".ci/steps.sh")).unwrap().replace(" --locked", "");
    let blocks: Vec<_> = blocks(&root().join("README.md")).into_iter().filter(|block| block.has("ci")).collect();
    assert!(!blocks.is_empty());
    for line in blocks.iter().flat_map(|block| &block.lines) {
        let command = line.split('#').next().unwrap().trim();
        assert!(ci.lines().any(|line| line.trim() == command), ".ci/run does not run: {command}");
    }
}
