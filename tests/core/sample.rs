//! Controls how much of the long tests runs. `cargo test` is not optimized, and runs a sample. A whole run, as in
//! `tests/core/whole` and in CI, has enough seeds for the checks of coverage.

use std::ops::Range;

/// Returns whether the long tests run in full.
pub fn is_whole() -> bool {
    std::env::var_os("CORE_WHOLE").is_some()
}

/// Reads a number from an environment variable, if that is set.
pub fn number(variable: &str, default: u64) -> u64 {
    std::env::var(variable).map_or(default, |text| text.parse().unwrap_or_else(|_| panic!("{variable} is a number")))
}

/// The seeds of a simulation. The variables `NAME_FROM` and `NAME_SEEDS` choose others, and `CORE_FROM` is the first seed of
/// all simulations.
pub struct Seeds {
    pub name: &'static str,
    pub sample: u64,
    pub whole: u64,
}

impl Seeds {
    pub fn count(&self) -> u64 {
        number(&format!("{}_SEEDS", self.name), if is_whole() { self.whole } else { self.sample })
    }

    pub fn range(&self) -> Range<u64> {
        let first = number(&format!("{}_FROM", self.name), number("CORE_FROM", 0));
        first..first + self.count()
    }

    /// Fails if a whole run, or a longer one, has missed required events. A shorter one can miss them by chance.
    #[track_caller]
    pub fn check_coverage(&self, missing: impl Iterator<Item = impl ToString>) {
        let missing: Vec<_> = missing.map(|event| event.to_string()).collect();
        if self.count() >= self.whole {
            assert!(missing.is_empty(), "too rare in the seeds {:?}: {missing:#?}", self.range());
        } else {
            println!("coverage is checked from {} seeds on; too rare so far: {missing:#?}", self.whole);
        }
    }
}
