//! Finds duplicate names while the service is compiled. Constants can use neither iterators nor `format!`.

use super::declaration::Declaration;

/// Panics if two tables or indexes, two timers or two migrations have the same name.
pub(super) const fn check(statements: &'static [&'static [Declaration]]) {
    let mut all = Names { statement: &[], later: statements };
    while let Some((kind, name)) = all.advance() {
        let mut later = all;
        while let Some((other_kind, other_name)) = later.advance() {
            if is_equal(other_name, name) && is_equal(other_kind, kind) {
                fail(&["two ", kind, " are named '", name, "'"]);
            }
        }
    }
}

/// The declarations that have not been visited yet.
#[derive(Clone, Copy)]
struct Names {
    statement: &'static [Declaration],
    later: &'static [&'static [Declaration]],
}

impl Names {
    /// Returns the next name under which data is stored, after the set of names that it belongs to.
    const fn advance(&mut self) -> Option<(&'static str, &'static str)> {
        loop {
            match (self.statement, self.later) {
                ([], []) => return None,
                ([], [next, later @ ..]) => *self = Self { statement: next, later },
                ([declaration, rest @ ..], _) => {
                    self.statement = rest;
                    match *declaration {
                        Declaration::Table(name, _) | Declaration::Index(name) => {
                            return Some(("tables or indexes", name));
                        }
                        Declaration::Timer(name, ..) => return Some(("timers", name)),
                        Declaration::Migration(name, _) => return Some(("migrations", name)),
                        _ => {}
                    }
                }
            }
        }
    }
}

/// Compares from the end, where the names of a table's indexes differ. The compiler limits the steps of a constant.
const fn is_equal(left: &str, right: &str) -> bool {
    let (mut left, mut right) = (left.as_bytes(), right.as_bytes());
    while let ([left_rest @ .., a], [right_rest @ .., b]) = (left, right) {
        if *a != *b {
            return false;
        }
        (left, right) = (left_rest, right_rest);
    }
    left.is_empty() && right.is_empty()
}

/// Panics with the concatenation of the parts.
const fn fail(mut parts: &[&str]) -> ! {
    let (mut message, mut length) = ([0; 512], 0);
    while let [part, rest @ ..] = parts {
        message.split_at_mut(length).1.split_at_mut(part.len()).0.copy_from_slice(part.as_bytes());
        length += part.len();
        parts = rest;
    }
    match std::str::from_utf8(message.split_at(length).0) {
        Ok(message) => panic!("{}", message),
        Err(_) => unreachable!(),
    }
}
