//! A list of jobs. The second build keeps the state, and changes one thing about most calls.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use zraft_backend::{Apply, Backend, Json, Query, Timers};

/// The time at which each job is due, by the index of its entry.
#[derive(Default, Serialize, Deserialize)]
struct Jobs(BTreeMap<u64, u64>);

#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum Command {
    Submit {
        #[cfg_attr(feature = "second", serde(rename = "after_ms"))]
        delay_ms: Option<u64>,
    },
    #[cfg_attr(feature = "second", serde(rename = "withdraw"))]
    Cancel(u64),
    Survey,
}

#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum Question {
    Count,
    Stats,
}

#[derive(Serialize)]
#[serde(untagged)]
enum Reply {
    Number(u64),
    Stats {
        #[cfg_attr(feature = "second", serde(rename = "pending"))]
        waiting: usize,
    },
}

impl Backend for Jobs {
    const VERSION: &str = "jobs 1";
    type Codec = Json;
    type Command = Command;
    type Query = Question;
    type Reply = Reply;

    fn init(_config: &[u8]) -> Result<Self, String> {
        Ok(Self::default())
    }

    fn apply(&mut self, command: Command, at: &mut Apply) -> Result<Reply, String> {
        match command {
            Command::Submit { delay_ms } => {
                self.0.insert(at.index(), delay_ms.map_or(u64::MAX, |ms| at.time_ms().saturating_add(ms)));
                Ok(Reply::Number(at.index()))
            }
            Command::Survey => Ok(Reply::Stats { waiting: self.0.len() }),
            Command::Cancel(job) => {
                self.0.remove(&job).map(|_| Reply::Number(job)).ok_or_else(|| "no such job".to_owned())
            }
        }
    }

    fn query(&self, question: Question, _: &mut Query) -> Result<Reply, String> {
        Ok(match question {
            Question::Count => Reply::Number(self.0.len() as u64),
            Question::Stats => Reply::Stats { waiting: self.0.len() },
        })
    }
}

impl Timers for Jobs {
    fn next_due_ms(&self) -> Option<u64> {
        self.0.values().copied().filter(|due_ms| *due_ms < u64::MAX).min()
    }

    fn due(&mut self, at: &mut Apply) {
        if cfg!(feature = "second") {
            panic!("the second build has a faulty timer");
        }
        self.0.retain(|_, due_ms| *due_ms > at.time_ms());
    }
}

zraft_backend::export!(Jobs, timers);
