//! Reads the values of numeric constants from the source code.
//!
//! Most limits are private to the file that enforces them. Reading the source lets the manual quote them without making
//! them, and every module above them, visible to the whole crate.

use std::path::{Path, PathBuf};

/// The source files of the crate, without their tests.
pub(super) struct Constants {
    /// Each file's path relative to `src`, without its extension, and its code.
    files: Vec<(PathBuf, String)>,
}

impl Constants {
    pub(super) fn load() -> Self {
        let src = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
        let mut files = Vec::new();
        let mut pending = vec![src.clone()];
        while let Some(path) = pending.pop() {
            if path.file_stem().is_some_and(|name| name == "tests") {
                continue;
            }
            if path.is_dir() {
                pending.extend(path.read_dir().unwrap().map(|entry| entry.unwrap().path()));
            } else if path.extension().is_some_and(|extension| extension == "rs") {
                let text = std::fs::read_to_string(&path).unwrap();
                let code = text.split("#[cfg(test)]\nmod tests {").next().unwrap();
                files.push((path.strip_prefix(&src).unwrap().with_extension(""), code.to_owned()));
            }
        }
        Self { files }
    }

    /// The value of the only constant with this name in `module`, a path such as `http/api`, or in its submodules. A
    /// `Duration` is returned in milliseconds.
    pub(super) fn value(&self, module: &str, name: &str) -> u64 {
        match self.definitions(Path::new(module), name)[..] {
            [(file, expression)] => self.evaluate(file, expression),
            ref found => panic!("expected exactly one constant {name} in src/{module}, found {found:?}"),
        }
    }

    /// The file and the expression of each definition.
    fn definitions(&self, module: &Path, name: &str) -> Vec<(&Path, &str)> {
        let start = format!("const {name}:");
        let mut found = Vec::new();
        for (file, code) in self.files.iter().filter(|(file, _)| file.starts_with(module)) {
            for rest in code.split(&start).skip(1) {
                found.push((file.as_path(), rest.split(['=', ';']).nth(1).unwrap()));
            }
        }
        found
    }

    /// Evaluates integers, other constants, `Duration::from_secs` and `from_millis`, parentheses, `<<`, `+`, `*` and
    /// `/`.
    fn evaluate(&self, file: &Path, expression: &str) -> u64 {
        // Of `if cfg!(test) { … } else { … }`, users get the second value.
        let expression = expression.rsplit_once("else {").map_or(expression, |(_, it)| it.trim_end_matches([' ', '}']));
        let expression = expression.replace("Duration::from_secs", "1000 * ").replace("Duration::from_millis", "");
        let evaluate = |part| self.evaluate(file, part);
        if let Some((before, after)) = expression.split_once(')') {
            let (before, inner) = before.rsplit_once('(').unwrap();
            return self.evaluate(file, &format!("{before}{}{after}", evaluate(inner)));
        }
        if let Some((left, right)) = expression.rsplit_once("<<") {
            return evaluate(left) << evaluate(right);
        }
        if let Some((left, right)) = expression.rsplit_once('+') {
            return evaluate(left) + evaluate(right);
        }
        if let Some(at) = expression.rfind(['*', '/']) {
            let (left, right) = (evaluate(&expression[..at]), evaluate(&expression[at + 1..]));
            return if expression[at..].starts_with('*') { left * right } else { left / right };
        }
        let operand = expression.split(" as ").next().unwrap().trim();
        if let Ok(number) = operand.replace('_', "").parse() {
            return number;
        }
        match self.definitions(file, operand)[..] {
            [(file, expression)] => self.evaluate(file, expression),
            _ => self.value("", operand),
        }
    }
}

#[test]
fn constants_have_the_values_that_the_compiler_computes() {
    let constants = Constants::load();
    for (module, name, value) in [
        ("protocol", "MAX_FRAME_BYTES", crate::protocol::MAX_FRAME_BYTES as u64),
        ("protocol", "MAX_SESSION_TIMEOUT_MS", crate::protocol::MAX_SESSION_TIMEOUT_MS),
        ("wasm", "GUEST_THREAD_STACK_BYTES", crate::wasm::GUEST_THREAD_STACK_BYTES as u64),
    ] {
        assert_eq!(constants.value(module, name), value, "{name}");
    }
    let evaluate = |expression| constants.evaluate(Path::new("protocol"), expression);
    assert_eq!(evaluate("12 / 4 * 3 + MAX_PEERS as u64"), 9 + crate::protocol::MAX_PEERS as u64);
    assert_eq!(evaluate("Duration::from_secs(2 * 60)"), 120_000);
}
