//! `zraft component new`: creates a project from a template.

use clap::builder::PossibleValue;
use clap::{Args, ValueEnum};
use serde_json::json;

use crate::cli::common::output::{Failure, Output};
use crate::tools::project::{self, Language};

/// Maximum length of a project name, in bytes.
const MAX_NAME_BYTES: usize = 64;

#[derive(Debug, Args)]
pub(in crate::cli) struct New {
    /// Name of the project and of the new directory: lower-case letters, digits, - and _.
    #[arg(value_parser = parse_name)]
    name: String,
    /// Programming language.
    #[arg(long, value_enum, required_unless_present = "service")]
    lang: Option<Language>,
    /// Create a service instead of a backend: typed functions over a replicated store, in Rust, TypeScript,
    /// JavaScript or Python.
    #[arg(long)]
    service: bool,
}

impl ValueEnum for Language {
    fn value_variants<'a>() -> &'a [Self] {
        &Self::ALL
    }

    fn to_possible_value(&self) -> Option<PossibleValue> {
        Some(match self {
            Self::Rust => PossibleValue::new("rust").help("Rust, with the SDK"),
            Self::C => PossibleValue::new("c").help("C, with bindings generated from the contract"),
            Self::Python => PossibleValue::new("python").help("Python, built by componentize-py"),
            Self::Js => PossibleValue::new("js")
                .alias("javascript")
                .help("JavaScript: on zraft's engine for a service, and built by componentize-js for a backend"),
            Self::Go => PossibleValue::new("go").help("Go, built by its standard toolchain"),
            Self::Ts => {
                PossibleValue::new("ts").alias("typescript").help("TypeScript, on zraft's engine. Only for services")
            }
        })
    }
}

/// Accepts the names that the package managers of all languages accept.
fn parse_name(text: &str) -> Result<String, String> {
    let is_allowed = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-' || c == '_';
    if !text.starts_with(|c: char| c.is_ascii_lowercase()) || !text.chars().all(is_allowed) {
        return Err("a name has lower-case letters, digits, - and _ only, and begins with a letter".to_owned());
    }
    if text.len() > MAX_NAME_BYTES {
        return Err(format!("a name has at most {MAX_NAME_BYTES} characters"));
    }
    Ok(text.to_owned())
}

impl New {
    pub(super) fn run(self, output: Output) -> Result<(), Failure> {
        let language = self.language();
        let files = project::create(&self.name, language, self.service)?;

        let names: Vec<_> = files.iter().map(|path| path.display().to_string()).collect();
        let json = json!({ "folder": self.name, "language": language.to_string(), "files": names });
        output.result(self.next_steps(), &json);
        Ok(())
    }

    /// Services are in Rust unless another language is given.
    fn language(&self) -> Language {
        self.lang.unwrap_or(Language::Rust)
    }

    fn next_steps(&self) -> String {
        let (name, language) = (&self.name, self.language());
        let preparation = language.preparation().map(|command| format!("  {command}\n")).unwrap_or_default();
        let kind = if self.service { "service" } else { "counter" };
        format!(
            "Created {name}/, a {kind} in {language}. Next steps:\n\n  cd {name}\n{preparation}  zraft dev .\n\n\
             See also {name}/README.md."
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_names_that_every_package_manager_accepts_are_valid() {
        for good in ["a", "counter2", "my-backend", "x_1"] {
            assert_eq!(parse_name(good).as_deref(), Ok(good));
        }
        for bad in ["", "2x", "-x", "a/b", "..", "A", "a b", "ä", &"x".repeat(MAX_NAME_BYTES + 1)] {
            assert!(parse_name(bad).is_err(), "{bad}");
        }
    }
}
