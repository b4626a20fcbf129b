//! Runs what README.md and the pages of `docs/` tell a reader to type.
//!
//! All blocks of `bash` of a page run one after another in one shell, in an empty folder, with this build's `zraft`. A number in a
//! comment behind a command is what it must print. A block is tagged `no-test` if a test cannot run it, and the page says why;
//! `ci` if `.ci/run` does. Backends are built on the way, which takes a toolchain for wasm: so this runs by name,
//! `cargo test --test docs`.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// In seconds. Most is spent on building backends.
const PAGE_TIMEOUT: &str = "600";

/// A fenced block: the words behind the fence, and the lines.
struct Block {
    tags: Vec<String>,
    lines: Vec<String>,
}

impl Block {
    fn has(&self, tag: &str) -> bool {
        self.tags.iter().any(|own| own == tag)
    }
}

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

fn pages() -> Vec<PathBuf> {
    let docs = root().join("docs").read_dir().unwrap().map(|entry| entry.unwrap().path());
    let mut pages: Vec<_> = docs.filter(|path| path.extension().is_some_and(|extension| extension == "md")).collect();
    pages.push(root().join("README.md"));
    pages.sort();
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

/// The command, made to fail unless it prints the number in its comment.
fn checked(line: &str) -> String {
    match line.rsplit_once(" # ") {
        Some((command, output)) if output.parse::<u64>().is_ok() => format!("[ \"$({})\" = {output} ]", command.trim()),
        _ => line.to_owned(),
    }
}

fn run(page: &Path, script: &str) {
    let folder = tempfile::tempdir().unwrap();
    let programs = Path::new(env!("CARGO_BIN_EXE_zraft")).parent().unwrap();
    let path = format!("{}:{}", programs.display(), std::env::var("PATH").unwrap());
    // Whatever happens, nodes that were started in the background end with the shell.
    let script = format!("set -euo pipefail\ntrap 'kill $(jobs -p) 2>/dev/null || true; wait' EXIT\nset -v\n{script}");
    let status = Command::new("timeout")
        .args([PAGE_TIMEOUT, "bash", "-c", &script])
        .current_dir(folder.path())
        .env("PATH", path)
        // The projects of all pages are built with the same dependencies.
        .env("CARGO_TARGET_DIR", concat!(env!("CARGO_MANIFEST_DIR"), "/guests/target/docs"))
        .stdin(Stdio::null())
        .status()
        .unwrap();
    assert!(status.success(), "{}: a command has failed, {status}", page.display());
}

#[test]
fn commands_do_what_the_pages_say() {
    let mut count = 0;
    for page in pages() {
        let blocks = blocks(&page);
        let shell = blocks.iter().filter(|block| block.has("bash") && !block.has("no-test") && !block.has("ci"));
        let lines: Vec<_> = shell.flat_map(|block| &block.lines).map(|line| checked(line)).collect();
        count += lines.len();
        if !lines.is_empty() {
            run(&page, &lines.join("\n"));
        }
    }
    assert!(count > 30, "only {count} lines were found");
}

#[test]
fn ci_runs_the_commands_that_are_left_to_it() {
    let ci = std::fs::read_to_string(root().join(".ci/run")).unwrap().replace(" --locked", "");
    let blocks: Vec<_> = blocks(&root().join("README.md")).into_iter().filter(|block| block.has("ci")).collect();
    assert!(!blocks.is_empty());
    for line in blocks.iter().flat_map(|block| &block.lines) {
        let command = line.split('#').next().unwrap().trim();
        assert!(ci.lines().any(|line| line.trim() == command), ".ci/run does not run: {command}");
    }
}

/// The templates are built and run by `tests/languages/run` and by the commands of the pages.
#[test]
fn code_in_the_pages_is_code_that_is_tested() {
    let templates = "src/cli/backend/templates";
    let service = [&format!("{templates}/service/wit"), &format!("{templates}/service/src")].map(|path| sources(path));
    check_code("README.md", &service.concat());
    // The tests of the guests run the others, and the examples in the documentation of the SDKs.
    check_code(
        "docs/guides/backends.md",
        &[sources(&format!("{templates}/rust/src")), sources("guests/sdk/src")].concat(),
    );
    check_code("docs/guides/services.md", &[sources("guests/seats/src"), sources("guests/service/src")].concat());
}

/// The text of the files in a folder. Lines are trimmed, and those of examples in comments are without their marks.
fn sources(folder: &str) -> String {
    let files = root().join(folder).read_dir().unwrap().map(|entry| entry.unwrap().path());
    let mut files: Vec<_> = files.filter(|path| path.is_file()).collect();
    files.sort();
    files.iter().map(|file| plain(&std::fs::read_to_string(file).unwrap())).collect()
}

fn plain(text: &str) -> String {
    let lines = text.lines().map(|line| {
        let line = line.trim();
        let line = line.strip_prefix("///").or_else(|| line.strip_prefix("//!")).unwrap_or(line);
        line.trim()
    });
    lines.filter(|line| !line.is_empty()).map(|line| format!("{line}\n")).collect()
}

fn check_code(page: &str, sources: &str) {
    let blocks = blocks(&root().join(page));
    let is_code = |block: &&Block| (block.has("rust") || block.has("wit")) && !block.has("no-test");
    let code: Vec<_> = blocks.iter().filter(is_code).map(|block| block.lines.join("\n")).collect();
    assert!(!code.is_empty(), "{page} has no code");
    for code in code {
        assert!(sources.contains(&plain(&code)), "{page}: this is not in the sources:\n{code}");
    }
}
