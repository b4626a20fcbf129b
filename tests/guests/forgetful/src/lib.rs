//! A backend with the three commonest mistakes that keep snapshots from reproducing it.
//!
//! | command | reply | mistake |
//! |---|---|---|
//! | `take` | a job that was not taken before | the order of a hash set, unless it is built with `second` |
//! | `skipped` | how often this command has run | a field that is not saved |
//! | `silent` | 0 | it counts like `skipped` |
//! | `global` | how often this command has run | a global variable |
//! | `idle` | 0 | none |
//!
//! Any other command panics. A query returns the field that is not saved.

use std::sync::atomic::{AtomicU64, Ordering};

use zraft_backend::{Apply, Backend, Query, Raw};

#[cfg(not(feature = "second"))]
type Jobs = std::collections::HashSet<u64>;
#[cfg(feature = "second")]
type Jobs = std::collections::BTreeSet<u64>;

static GLOBAL: AtomicU64 = AtomicU64::new(1);

#[derive(serde::Serialize, serde::Deserialize)]
struct Forgetful {
    jobs: Jobs,
    #[serde(skip)]
    skipped: u64,
}

impl Backend for Forgetful {
    const VERSION: &'static str = "forgetful 1";
    type Codec = Raw;
    type Command = Vec<u8>;
    type Query = Vec<u8>;
    type Reply = Vec<u8>;

    fn init(_config: &[u8]) -> Result<Self, String> {
        Ok(Self { jobs: (1..=100).collect(), skipped: 0 })
    }

    fn apply(&mut self, command: Vec<u8>, _at: &mut Apply) -> Result<Vec<u8>, String> {
        let number = match &command[..] {
            b"take" => {
                let job = *self.jobs.iter().next().ok_or("no job is left")?;
                self.jobs.remove(&job);
                job
            }
            b"skipped" => {
                self.skipped += 1;
                self.skipped
            }
            b"silent" => {
                self.skipped += 1;
                0
            }
            b"global" => GLOBAL.fetch_add(1, Ordering::Relaxed),
            b"idle" => 0,
            _ => panic!("told to"),
        };
        Ok(number.to_string().into_bytes())
    }

    fn query(&self, _request: Vec<u8>, _at: &mut Query) -> Result<Vec<u8>, String> {
        Ok(self.skipped.to_string().into_bytes())
    }
}

zraft_backend::export!(Forgetful);
