//! Errors from decoding bytes or JSON as a value of a type.

use std::fmt;

/// Why the input is not a value of the expected type: the location, what was expected, and what was found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ValueError {
    path: String,
    problem: String,
}

impl ValueError {
    pub(crate) fn new(problem: impl Into<String>) -> Self {
        Self { path: String::new(), problem: problem.into() }
    }

    pub(crate) fn expected(expected: impl fmt::Display, found: impl fmt::Display) -> Self {
        Self::new(format!("expected {expected}, but got {found}"))
    }

    /// The location of the invalid value, such as `order.lines[2].count`. Empty for the top-level value.
    #[must_use]
    pub fn path(&self) -> &str {
        &self.path
    }

    /// A description of the problem.
    #[must_use]
    pub fn problem(&self) -> &str {
        &self.problem
    }

    /// Prefixes the path with a field name.
    pub(crate) fn in_field(self, name: &str) -> Self {
        self.inside(name.to_owned())
    }

    /// Prefixes the path with a list index.
    pub(crate) fn in_element(self, position: usize) -> Self {
        self.inside(format!("[{position}]"))
    }

    fn inside(self, outer: String) -> Self {
        let dot = if self.path.is_empty() || self.path.starts_with('[') { "" } else { "." };
        Self { path: format!("{outer}{dot}{}", self.path), problem: self.problem }
    }
}

impl fmt::Display for ValueError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.path.as_str() {
            "" => f.write_str(&self.problem),
            path => write!(f, "{path}: {}", self.problem),
        }
    }
}

impl std::error::Error for ValueError {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_path_leads_from_the_outside_to_the_value() {
        let error = ValueError::expected("a u32", "null").in_field("count").in_element(2).in_field("lines");
        assert_eq!(error.clone().in_field("order").to_string(), "order.lines[2].count: expected a u32, but got null");
        assert_eq!(error.in_element(0).path(), "[0].lines[2].count");
    }
}
