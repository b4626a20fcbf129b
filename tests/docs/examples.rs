//! Turns the files, edits and expected output that a page shows into shell commands.
//!
//! A tag after a block's language says what to do with the block:
//!
//! | tag | meaning |
//! |---|---|
//! | `file=PATH` | Write the block to this file. |
//! | `append=PATH` | Append the block to this file. |
//! | `edit=PATH` | Apply the block, a diff. `@@` separates hunks, and each hunk must match exactly one place. |
//! | `output` | The preceding block must print exactly this to stdout. `…` matches one word or number. |
//!
//! Paths are relative to the shell's current directory. `$CHECKOUT` is the root of the repository, and `python3` can
//! import the client in `clients/python`. A page can hide a further check from its readers by putting the block in an
//! HTML comment. Such a block can call the functions of `examples.sh`.

use std::process::Command;
use std::sync::LazyLock;

use crate::{Block, root};

/// The shell functions that the generated commands call.
const FUNCTIONS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/docs/examples.sh");

/// The `bin` directory of a virtual environment with the Python client.
static PYTHON_BIN: LazyLock<String> = LazyLock::new(|| {
    let dir = concat!(env!("CARGO_TARGET_TMPDIR"), "/docs-python");
    let status = Command::new(root().join("tests/docs/install-client")).arg(dir).status().unwrap();
    assert!(status.success(), "cannot install the Python client: {status}");
    format!("{dir}/bin")
});

/// Replaces each block that has one of the tags above with a `bash` block that carries it out.
pub fn expand(blocks: Vec<Block>) -> Vec<Block> {
    let mut expanded = vec![];
    if blocks.iter().any(runs_python) {
        expanded.push(bash(vec![format!("export PATH={}:$PATH", quote(&PYTHON_BIN))]));
    }
    for block in blocks {
        let text = block.lines.join("\n");
        if let Some(path) = path(&block, "file") {
            expanded.push(bash(vec![format!("printf '%s\\n' {} >{path}", quote(&text))]));
        } else if let Some(path) = path(&block, "append") {
            expanded.push(bash(vec![format!("printf '\\n%s\\n' {} >>{path}", quote(&text))]));
        } else if let Some(path) = path(&block, "edit") {
            let hunks = block.lines.split(|line| line == "@@");
            let edits = hunks.map(|hunk| format!("replace_once {path} {} {}", side(hunk, '-'), side(hunk, '+')));
            expanded.push(bash(edits.collect()));
        } else if block.has("output") {
            let commands = expanded.pop().filter(Block::is_run);
            let commands = commands.unwrap_or_else(|| panic!("this output does not follow commands that run:\n{text}"));
            let check = format!("expect_output {}", quote(&text));
            let lines = [vec!["capture_output".to_owned()], commands.lines, vec![check]];
            expanded.push(bash(lines.concat()));
        } else {
            expanded.push(block);
        }
    }
    expanded
}

/// Returns the script that runs these commands, with the functions that they can call.
pub fn script(commands: &[String]) -> String {
    format!("source {}\nset -v\n{}", quote(FUNCTIONS), commands.join("\n"))
}

fn runs_python(block: &Block) -> bool {
    block.is_run() && block.lines.iter().any(|line| line.contains("python") || line.contains(".py"))
}

/// Returns the path in a tag such as `file=src/lib.rs`, quoted for the shell.
fn path(block: &Block, key: &str) -> Option<String> {
    block.value(key).map(quote)
}

/// Returns the text of a hunk before (`-`) or after (`+`) the change, quoted for the shell.
fn side(hunk: &[String], sign: char) -> String {
    let lines = hunk.iter().filter_map(|line| match line.chars().next() {
        None => Some(""),
        Some(first) if first == ' ' || first == sign => Some(&line[1..]),
        Some('+' | '-') => None,
        Some(_) => panic!("a line of a diff must start with a space, + or -: {line}"),
    });
    quote(&lines.collect::<Vec<_>>().join("\n"))
}

/// Quotes a string as one shell word on one line. `#` is escaped so that nothing in it is taken for an expected result.
fn quote(text: &str) -> String {
    format!("$'{}'", text.replace('\\', r"\\").replace('\'', r"\'").replace('\n', r"\n").replace('#', r"\x23"))
}

fn bash(lines: Vec<String>) -> Block {
    Block { tags: vec!["bash".to_owned()], lines }
}

/// Runs blocks, each given as its tags and its text. Returns whether all commands succeeded.
fn passes(blocks: &[(&str, &str)]) -> bool {
    let blocks = blocks.iter().map(|(tags, text)| Block {
        tags: tags.split(' ').map(str::to_owned).collect(),
        lines: text.lines().map(str::to_owned).collect(),
    });
    let lines: Vec<_> = expand(blocks.collect()).into_iter().flat_map(|block| block.lines).collect();
    let dir = tempfile::tempdir().unwrap();
    let shell = Command::new("bash").args(["-euc", &script(&lines)]).current_dir(dir.path()).output();
    shell.unwrap().status.success()
}

#[test]
fn wrong_output_fails_a_page() {
    let prints = |command, output| passes(&[("bash", command), ("text output", output)]);
    assert!(prints("echo '[{\"id\":17}]'; echo done", "[{\"id\":…}]\ndone"));
    assert!(!prints("echo '[{\"id\":17},{\"id\":18}]'", "[{\"id\":…}]"));
    assert!(!prints("echo one; echo two", "one"));
    assert!(!prints("echo one", "o.e"));
    assert!(!prints("false; echo one", "one"));
}

#[test]
fn an_edit_must_match_exactly_one_place() {
    let file = ("text append=notes", "it's $a \\n # 5\ntwice\ntwice");
    let edit = ("diff edit=notes", " it's $a \\n # 5\n+a & b\n@@\n-twice\n-twice\n+once");
    assert!(passes(&[file, edit, ("bash", "tail -n 3 notes"), ("text output", "it's $a \\n # 5\na & b\nonce")]));
    assert!(!passes(&[file, ("diff edit=notes", "-twice")]));
    assert!(!passes(&[file, ("diff edit=notes", "-never")]));
}
