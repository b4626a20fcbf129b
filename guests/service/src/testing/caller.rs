//! The caller of a function in a test, and the rules of who may call.

use crate::context::CallerKind;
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
                self.claim(name).iter().any(|value| values.is_empty() || values.contains(&value.as_str()))
            }
            _ => false,
        }
    }
}
