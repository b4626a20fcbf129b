//! Only `src/sys` names a system or calls one directly, so a port has one module to read.

use crate::{is_test, modules_named_in, root, rust_files};

/// What ties code to a system.
const SYSTEM_NAMES: [&str; 16] = [
    "rustix",
    "libc::",
    "use libc",
    "std::os",
    "os::unix",
    "os::fd",
    "tokio::signal",
    "signal::unix",
    "\"/proc",
    "\"/sys/",
    "\"/dev/",
    "target_os",
    "target_family",
    "target_vendor",
    "target_env",
    "extern \"C\"",
];

/// Returns the numbers of the lines that tie a file to a system. Comments and the module of tests do not count.
fn tied_lines(text: &str) -> Vec<usize> {
    let code = text.split("\nmod tests {").next().unwrap();
    let is_tied = |line: &str| {
        let has_system_word = line.split(['(', ')', ',', ' ']).any(|word| ["unix", "windows"].contains(&word));
        SYSTEM_NAMES.iter().any(|name| line.contains(name)) || (line.contains("cfg") && has_system_word)
    };
    let is_code = |line: &str| !line.starts_with("//") && !line.starts_with("#[cfg(all(test, ");
    let lines = (1..).zip(code.lines().map(str::trim));
    lines.filter(|(_, line)| is_code(line) && is_tied(line)).map(|(number, _)| number).collect()
}

#[test]
fn ties_to_a_system_are_recognized() {
    let text = "use std::os::unix::fs;\n// rustix\n#[cfg(any(windows, test))]\nlet unix = 1;\nopen(\"/proc/self\");\n\
                #[cfg(all(test, unix))]\nmod tests {\nuse rustix;";
    assert_eq!(tied_lines(text), [1, 3, 5]);
}

#[test]
fn only_sys_calls_the_system() {
    let src = root().join("src");
    let mut wrong = Vec::new();
    for file in rust_files(&src).into_iter().filter(|file| !is_test(file) && !file.starts_with(src.join("sys"))) {
        let lines = tied_lines(&std::fs::read_to_string(&file).unwrap());
        wrong.extend(lines.iter().map(|number| format!("{}:{number}", file.display())));
    }
    assert!(wrong.is_empty(), "move these calls to src/sys:\n{}", wrong.join("\n"));
}

#[test]
fn sys_uses_no_other_module() {
    for file in rust_files(&root().join("src/sys")) {
        let text = std::fs::read_to_string(&file).unwrap();
        assert!(modules_named_in(&text).iter().all(|module| *module == "sys"), "{}", file.display());
    }
}
