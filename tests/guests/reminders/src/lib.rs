//! Reminders, any number of which can be due at once. `docs/backends/writing.md` explains their timers.
//!
//! A reminder is a text, which is emitted into the stream `rung` at its time. Every reply is the number of reminders
//! that have not rung yet.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use zraft_backend::{Apply, Backend, Json, Query, Readers, Timers};

/// Together, these keep the events of one call far below 1 MiB.
const MAX_RUNG_PER_CALL: usize = 100;
const MAX_TEXT_BYTES: usize = 1000;

const RUNG: &str = "rung";

#[derive(Default, Serialize, Deserialize)]
struct Reminders {
    /// The time of each text.
    times_ms: BTreeMap<String, u64>,
    /// The same reminders, with the next one first.
    queue: BTreeSet<(u64, String)>,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Command {
    /// Sets reminders. One that is pending keeps its time.
    Set { texts: Vec<String>, at_ms: u64 },
    /// Removes a reminder before its time.
    Cancel(String),
}

impl Backend for Reminders {
    const VERSION: &str = "reminders 1";
    const STRICT_UPGRADES: bool = true;
    const STREAMS: &[(&str, Readers)] = &[(RUNG, Readers::Users)];
    type Codec = Json;
    type Command = Command;
    type Query = ();
    type Reply = u64;

    fn init(_config: &[u8]) -> Result<Self, String> {
        Ok(Self::default())
    }

    fn apply(&mut self, command: Command, at: &mut Apply) -> Result<u64, String> {
        match command {
            Command::Set { texts, at_ms } => {
                if texts.iter().any(|text| text.len() > MAX_TEXT_BYTES) {
                    return Err(format!("a text has at most {MAX_TEXT_BYTES} bytes"));
                }
                for text in texts {
                    let due_ms = *self.times_ms.entry(text.clone()).or_insert(at_ms);
                    self.queue.insert((due_ms, text));
                }
            }
            Command::Cancel(text) => {
                let due_ms = *self.times_ms.get(&text).filter(|due_ms| **due_ms > at.time_ms()).ok_or("too late")?;
                self.times_ms.remove(&text);
                self.queue.remove(&(due_ms, text));
            }
        }
        Ok(self.queue.len() as u64)
    }

    fn query(&self, (): (), _at: &mut Query) -> Result<u64, String> {
        Ok(self.queue.len() as u64)
    }
}

impl Timers for Reminders {
    fn next_due_ms(&self) -> Option<u64> {
        self.queue.first().map(|(due_ms, _)| *due_ms)
    }

    fn due(&mut self, at: &mut Apply) {
        for _ in 0..MAX_RUNG_PER_CALL {
            if self.next_due_ms().is_none_or(|due_ms| due_ms > at.time_ms()) {
                break;
            }
            let (_, text) = self.queue.pop_first().expect("one is due");
            self.times_ms.remove(&text);
            at.emit(RUNG, text);
            at.made_progress();
        }
    }
}

zraft_backend::export!(Reminders, timers, streams);

#[test]
fn ten_thousand_reminders_that_are_due_at_once_all_ring_and_block_no_command() {
    let mut cluster = zraft_backend::testing::Cluster::<Reminders>::start(b"").unwrap().with_timers();
    // Their events exceed what one call may emit.
    let texts: Vec<_> = (0..10_000).map(|number| format!("{number:0100}")).collect();
    cluster.write(&Command::Set { texts: texts.clone(), at_ms: 0 }).unwrap();

    assert_eq!(cluster.write(&Command::Set { texts: vec!["later".to_owned()], at_ms: u64::MAX }), Ok(10_001));
    assert_eq!(cluster.write(&Command::Cancel(texts[0].clone())), Err("too late".to_owned()));
    assert_eq!(cluster.write(&Command::Cancel("later".to_owned())), Ok(10_000));

    cluster.wait_ms(0);
    assert_eq!(cluster.query(&()), Ok(0));
    assert!(cluster.events(RUNG).iter().eq(texts.iter().map(String::as_bytes)));
}
