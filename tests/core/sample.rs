//! Controls how much of the long tests runs. `cargo test` is barely optimized and runs a sample. `tests/core/whole`
//! builds only the core, with optimizations, and runs everything.

/// Returns whether the long tests run in full.
pub fn is_whole() -> bool {
    std::env::var_os("CORE_WHOLE").is_some()
}

/// Reads a number from an environment variable. If it is not set, returns the default for a sampled or a full run.
pub fn number(variable: &str, sample: u64, whole: u64) -> u64 {
    let default = if is_whole() { whole } else { sample };
    std::env::var(variable).map_or(default, |text| text.parse().unwrap_or_else(|_| panic!("{variable} is a number")))
}
