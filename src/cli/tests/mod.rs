//! Generates the reference pages of the manual, and checks that the committed ones are up to date.
//!
//! `UPDATE_GOLDENFILES=1 cargo test --lib cli::tests` rewrites them.

mod cli_page;
mod constants;
mod limits_page;
mod units;

use std::path::Path;

const REGENERATE: &str = "UPDATE_GOLDENFILES=1 cargo test --lib cli::tests";

/// Compares a page in `docs/reference` with what was generated from `source`.
fn check_page(name: &str, source: &str, body: &str) {
    let page = format!("<!-- Generated from {source}. To update: {REGENERATE} -->\n\n{body}");
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("docs/reference").join(name);
    if std::env::var_os("UPDATE_GOLDENFILES").is_some() {
        return std::fs::write(path, page).unwrap();
    }
    let committed = std::fs::read_to_string(path).unwrap_or_default();
    let difference = page.lines().zip(committed.lines()).find(|(new, old)| new != old);
    assert!(
        page == committed,
        "docs/reference/{name} is out of date. Run `{REGENERATE}`. First difference (new, old): {difference:#?}"
    );
}

#[test]
fn the_command_line_reference_is_up_to_date() {
    check_page("cli.md", "the definitions in src/cli", &cli_page::render());
}

#[test]
fn the_limits_reference_is_up_to_date() {
    check_page("limits.md", "src/cli/tests/limits.template and the constants that it names", &limits_page::render());
}
