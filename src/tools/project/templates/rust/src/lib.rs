//! A replicated counter, whose calls the crate in `api/` defines.
//!
//! zraft runs the same commands in the same order on every replica, and all replicas must reach the same state. So use
//! only the state and the arguments of the call. To refuse a command, return `Err` before you change anything.
//! `cargo test` runs the tests below.

use serde::{Deserialize, Serialize};
use zraft_backend::Backend;

use {{crate}}_api as api;

/// The whole state. A field that you add later needs `#[serde(default)]`. Change the version when the stored state would
/// be misread, and add `migrations`.
#[derive(Backend, Default, Serialize, Deserialize)]
#[backend(api = api::CounterApi, version = "counter 2")]
pub struct State {
    sum: i64,
}

impl api::Counter for State {
    fn add(&mut self, by: i64) -> Result<i64, String> {
        self.sum = self.sum.checked_add(by).ok_or("the counter is full")?;
        Ok(self.sum)
    }

    fn sum(&self) -> i64 {
        self.sum
    }
}

#[cfg(test)]
mod tests {
    use zraft_backend::testing::Cluster;

    use super::*;

    /// As the backend grows, make each of its calls in a test that ends with `check`. That fails if a query or a refusal
    /// changes the state, or if an upgrade would lose something, such as a skipped field.
    #[test]
    fn it_counts_until_it_is_full() {
        let mut cluster = Cluster::<State>::start(b"").unwrap();
        assert_eq!(cluster.call(api::add(i64::MAX)), Ok(i64::MAX));
        assert!(cluster.call(api::add(1)).is_err());
        assert_eq!(cluster.call(api::sum()), i64::MAX);
        cluster.check();
    }
}
