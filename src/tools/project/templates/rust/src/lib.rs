//! A replicated counter. A command is a number in JSON that is added to the sum, and the reply is the new sum. A query
//! is `null`, and its reply is the sum. Clients share these types through the crate in `api/`.
//!
//! zraft runs the same commands in the same order on every replica, and all replicas must reach the same state. So use
//! only the state and the arguments of the call. To refuse a command, return `Err`; a panic ends the instance.
//! `cargo test` runs the tests below.

use {{crate}}_api as api;
use zraft_backend::{Apply, Backend, Json, Migration, Query};

/// The whole state. A field that you add later needs `#[serde(default)]`.
#[derive(Debug, serde::Serialize, serde::Deserialize)]
pub struct Counter {
    sum: i64,
}

impl Backend for Counter {
    // Names the format of the state in snapshots. Change it when an older snapshot would be misread.
    const VERSION: &'static str = "counter 2";
    // Converts the states of other versions. That of "counter 1", such as zraft's bundled counter, is a bare number.
    const MIGRATIONS: &[(&str, Migration<Self>)] = &[("counter 1", |old, _| Ok(Self { sum: old.decode()? }))];
    // An upgrade that would lose stored data is refused, unless `zraft upgrade --drop NAME` consents.
    const STRICT_UPGRADES: bool = true;
    // The checks fail for mistakes such as a refusal that changes the state, instead of warning.
    const STRICT_CHECKS: bool = true;
    type Codec = Json;
    type Command = api::Command;
    type Query = api::Question;
    type Reply = api::Reply;

    fn init(config: &[u8]) -> Result<Self, String> {
        if config.is_empty() { Ok(Self { sum: 0 }) } else { Err("the counter takes no config".to_owned()) }
    }

    fn apply(&mut self, by: i64, _at: &mut Apply) -> Result<i64, String> {
        self.sum = self.sum.checked_add(by).ok_or("the counter is full")?;
        Ok(self.sum)
    }

    fn query(&self, (): (), _at: &mut Query) -> Result<i64, String> {
        Ok(self.sum)
    }
}

zraft_backend::export!(Counter);

#[cfg(test)]
mod tests {
    use zraft_backend::testing::{Cluster, Fixture};

    use super::*;

    #[test]
    fn it_counts_until_it_is_full() {
        let mut cluster = Cluster::<Counter>::start(b"").unwrap();
        assert_eq!(cluster.write(&i64::MAX), Ok(i64::MAX));
        assert!(cluster.write(&1).is_err());
        assert_eq!(cluster.query(&()), Ok(i64::MAX), "a refused command changes nothing");
        cluster.check();
    }

    #[test]
    fn it_takes_over_the_first_version() {
        let mut cluster = Cluster::<Counter>::upgrade_from(Fixture::new("counter 1", &40i64)).unwrap();
        assert_eq!(cluster.write(&2), Ok(42));
        cluster.check();
    }

    /// Fails if a query or a refusal changes the state, or if an upgrade would lose something, such as a skipped field.
    /// As the backend grows, send each of its commands and queries here.
    #[test]
    fn replicas_agree_also_after_a_restart() {
        let mut cluster = Cluster::<Counter>::start(b"").unwrap();
        for by in 1..=20 {
            cluster.write(&by).unwrap();
            cluster.query(&()).unwrap();
        }
        cluster.check();
    }
}
