//! The caller of a function in a test, and the rules of who may call.

use crate::bindings::zraft::service::context::CallerKind;
use crate::description::Callers;

#[derive(Clone, Debug)]
pub(super) struct Caller {
    pub(super) kind: CallerKind,
    pub(super) user: Option<String>,
    /// Pairs of name and value. A claim with several values occurs several times.
    pub(super) claims: Vec<(String, String)>,
}

impl Caller {
    pub(super) fn new(kind: CallerKind) -> Self {
        Self { kind, user: None, claims: Vec::new() }
    }

    pub(super) fn claim(&self, name: &str) -> Vec<String> {
        self.claims.iter().filter(|(own, _)| own == name).map(|(_, value)| value.clone()).collect()
    }

    pub(super) fn is_among(&self, callers: Callers) -> bool {
        match (callers, self.kind) {
            (Callers::Host, kind) => kind == CallerKind::Host,
            (Callers::Anybody, _) | (_, CallerKind::Administrator) | (Callers::Users, CallerKind::User) => true,
            (Callers::Claim(name, values), CallerKind::User) => {
                let counts = |value: &str| values.contains(&value) || values.is_empty() && is_set(value);
                self.claim(name).iter().any(|value| counts(value))
            }
            _ => false,
        }
    }
}

/// Whether a value satisfies a rule without values. Tokens have many ways to say no.
fn is_set(value: &str) -> bool {
    !(["", "{}", "[]", "null"].contains(&value) || value.eq_ignore_ascii_case("false") || value.parse() == Ok(0.0))
}
