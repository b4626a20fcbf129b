//! Finds out which files a build has read, so that `zraft dev` can watch them wherever they are.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use tempfile::NamedTempFile;

/// The files that a build has read, as far as its tools tell.
pub(crate) type Inputs = BTreeSet<PathBuf>;

/// Names the file to which the SDKs for TypeScript and Python write the paths, one on each line.
const VARIABLE: &str = "ZRAFT_BUILD_INPUTS";

/// Runs the build of an SDK, and adds what it reports, even if it fails. Older SDKs report nothing.
pub(super) fn reported_by<R>(command: &mut Command, inputs: &mut Inputs, run: impl FnOnce(&mut Command) -> R) -> R {
    let Ok(list) = NamedTempFile::new() else { return run(command) };
    let result = run(command.env(VARIABLE, list.path()));
    inputs.extend(fs::read_to_string(&list).unwrap_or_default().lines().map(PathBuf::from));
    result
}

/// Adds the prerequisites in a rule for `make`, as compilers write it. Its paths can be relative to `dir`.
pub(super) fn add_prerequisites(rule_file: &Path, dir: &Path, inputs: &mut Inputs) {
    let rule = fs::read_to_string(rule_file).unwrap_or_default();
    inputs.extend(prerequisites(&rule).into_iter().map(|path| dir.join(path)));
}

fn prerequisites(rule: &str) -> Vec<String> {
    let Some((_, paths)) = rule.split_once(": ") else { return Vec::new() };
    // No path contains a zero.
    paths.replace("\\ ", "\0").split_whitespace().map(|path| path.replace('\0', " ")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_prerequisites_of_a_rule_can_have_spaces() {
        let rule = "/my\\ book/book.wasm: /my\\ book/src/lib.rs /shared/rules.txt\n";
        assert_eq!(prerequisites(rule), ["/my book/src/lib.rs", "/shared/rules.txt"]);
        assert_eq!(prerequisites(""), [""; 0]);
    }
}
