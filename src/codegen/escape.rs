//! Escapes untrusted text for use in generated code.

/// Returns a JSON string literal, which TypeScript and Python interpret identically.
pub(super) fn quoted(text: &str) -> String {
    let escaped = |c: char| if is_misleading(c) { format!("\\u{:04x}", u32::from(c)) } else { c.to_string() };
    serde_json::Value::from(text).to_string().chars().map(escaped).collect()
}

/// Splits an author's comment into sanitized lines.
pub(super) fn comment_lines(text: &str) -> Vec<String> {
    let text = text.replace("\r\n", "\n").replace(|c| c != '\n' && is_misleading(c), " ");
    text.trim().lines().map(|line| line.trim_end().to_owned()).collect()
}

/// Formats a documentation comment for TypeScript.
pub(super) fn doc(text: &str, indent: &str) -> String {
    let lines: Vec<_> = comment_lines(text).iter().map(|line| line.replace("*/", "*\\/")).collect();
    match &lines[..] {
        [] => String::new(),
        [line] => format!("{indent}/** {line} */\n"),
        lines => {
            let lines: String =
                lines.iter().map(|line| format!("{indent} * {line}").trim_end().to_owned() + "\n").collect();
            format!("{indent}/**\n{lines}{indent} */\n")
        }
    }
}

/// Formats a docstring for Python.
pub(super) fn docstring(text: &str, indent: &str) -> String {
    let escape = |line: &String| line.replace('\\', r"\\").replace('"', "\\\"");
    let lines: Vec<_> = comment_lines(text).iter().map(escape).collect();
    match &lines[..] {
        [] => String::new(),
        [line] => format!("{indent}\"\"\"{line}\"\"\"\n"),
        lines => {
            let rest: String =
                lines[1..].iter().map(|line| format!("{indent}{line}").trim_end().to_owned() + "\n").collect();
            format!("{indent}\"\"\"{}\n{rest}{indent}\"\"\"\n", lines[0])
        }
    }
}

/// Formats a documentation comment for Rust. It has no code blocks, because `cargo test` would run them.
pub(super) fn rust_doc(text: &str, indent: &str) -> String {
    let plain = |line: &String| {
        let words: Vec<_> = line.split_whitespace().collect();
        format!("{indent}/// {}", words.join(" ").replace("```", "'''").replace("~~~", "'''")).trim_end().to_owned()
            + "\n"
    };
    comment_lines(text).iter().map(plain).collect()
}

/// Whether a character ends a line in some languages only, or changes the order in which a line is shown.
pub(crate) fn is_misleading(c: char) -> bool {
    c.is_control() || matches!(c, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}' | '\u{feff}')
}
