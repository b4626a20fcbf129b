//! Extends the hash chain of a machine.

use twox_hash::XxHash3_128;

use crate::codec;
use crate::machine::session::SessionCursor;
use crate::machine::{Command, Event, Key, Outcome};
use crate::raft::{Entry, Payload};
use crate::types::HashChain;

impl HashChain {
    /// Adds one applied entry: `H(i) = XXH3-128(H(i-1), entry i, its outcome, the keys it changed, the state of its
    /// session)`. The entry includes its index, term, time and payload.
    ///
    /// The chain detects accidental divergence, caused by bugs or faulty memory. A fast, non-cryptographic hash
    /// suffices: to exploit a collision, an attacker would have to make two replicas apply different entries, but all
    /// replicas apply the same log.
    pub(super) fn extend(&mut self, entry: &Entry, outcome: &Outcome, changed: &[Key], cursor: Option<SessionCursor>) {
        let redacted = redact_seed(entry, outcome);
        let link = (*self, redacted.as_ref().unwrap_or(entry), outcome, changed, cursor);
        codec::with_encoded(&link, |bytes| self.0 = XxHash3_128::oneshot(bytes));
    }

    /// Adds the events that an entry has emitted. If `events` is empty, nothing is added, so the chain matches the one
    /// computed by earlier versions of zraft, which had no events.
    pub(super) fn add_events(&mut self, events: &[Event]) {
        for Event { stream, data } in events {
            codec::with_encoded(&(*self, &**stream, data), |bytes| self.0 = XxHash3_128::oneshot(bytes));
        }
    }
}

/// If `entry` has set the secret seed, returns a copy of the entry in which a digest replaces the seed. The chain's
/// hash is not cryptographic, so a seed that was hashed directly might be recovered from the chain.
fn redact_seed(entry: &Entry, outcome: &Outcome) -> Option<Entry> {
    let (Outcome::Level(_), Payload::Data(data)) = (outcome, &entry.payload) else { return None };
    let Ok(Command::SetSeed { by, seed }) = Command::decode(data) else { return None };
    let redacted = Command::SetSeed { by, seed: seed.derive(b"hash chain") };
    Some(Entry { payload: Payload::Data(redacted.encode()), ..*entry })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::feature_level::FeatureLevel;
    use crate::machine::Seed;
    use crate::types::{Index, Term};

    #[test]
    fn neither_the_chain_nor_debug_output_has_the_seed() {
        let command = |seed| Command::SetSeed { by: None, seed };
        let entry =
            |seed| Entry { term: Term(1), index: Index(1), time_ms: 0, payload: Payload::Data(command(seed).encode()) };
        let seed = Seed::new([1; 32]);
        let outcome = Outcome::Level(FeatureLevel::SECRET_SEED);
        let mut chain = HashChain::default();
        chain.extend(&entry(seed), &outcome, &[], None);

        let link = (HashChain::default(), entry(seed.derive(b"hash chain")), outcome, Vec::<Key>::new(), None::<()>);
        assert_eq!(chain.0, XxHash3_128::oneshot(&codec::encode(&link)));
        assert_eq!(format!("{:?}", command(seed)), format!("{:?}", command(Seed::FIXED)));
    }
}
