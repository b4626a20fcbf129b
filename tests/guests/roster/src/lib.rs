//! Names that can belong to a session. The configuration chooses a [`Variant`].

use std::cell::Cell;
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use zraft_backend::{Apply, Backend, Decode, Json, Query, Readers, Timers};

/// How many names a call of `due` removes.
const PORTION: usize = 10;

/// How the backend behaves.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Variant {
    /// It makes no mistake.
    #[default]
    Right,
    /// The end of a session emits each name.
    Events,
    /// It counts refusals, and says so.
    CountedRefusals,
    /// The end of a session panics in the first build.
    FaultyEnd,
    /// The end of a session takes about 100 million units of fuel.
    SlowEnd,
    /// `rename` removes the old name before it looks at the new one.
    LateRefusal,
    /// `remove` reports no key.
    ForgottenKey,
    /// The end of a session does nothing.
    NoEnd,
    /// The query `owner` changes what `add` replies.
    CountedQueries,
}

/// The state.
#[derive(Default, Serialize, Deserialize)]
pub struct Roster {
    variant: Variant,
    owners: BTreeMap<String, Option<u64>>,
    clear_at_ms: Option<u64>,
    refusals: u64,
    #[serde(skip)]
    queries: Cell<u64>,
}

/// Each replies with the number of names.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Command {
    /// Adds this many names, each of which is the prefix and a number.
    Add(String, u32),
    /// Removes a name.
    Remove(String),
    /// Replaces a name with one that is free.
    Rename(String, String),
    /// Removes all names in portions, after this many milliseconds.
    Clear(u64),
}

/// Only the last one has a key.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Question {
    /// The number of names.
    Count,
    /// The session of a name, or 0. Refused if the name is free.
    Owner(String),
    /// 1 if the name is taken.
    Has(String),
}

impl Roster {
    fn run(&mut self, command: Command, at: &mut Apply) -> Result<(), &'static str> {
        match command {
            Command::Add(prefix, count) => {
                for name in (0..count).map(|number| format!("{prefix}{number}")) {
                    at.changed(&*name);
                    self.owners.insert(name, at.session());
                }
            }
            Command::Remove(name) => {
                self.owners.remove(&name).ok_or("no such name")?;
                if self.variant != Variant::ForgottenKey {
                    at.changed(name);
                }
            }
            Command::Rename(old, new) => {
                if self.variant != Variant::LateRefusal && self.owners.contains_key(&new) {
                    return Err("the name is taken");
                }
                let owner = self.owners.remove(&old).ok_or("no such name")?;
                at.changed(old);
                if self.owners.contains_key(&new) {
                    return Err("the name is taken");
                }
                at.changed(&*new);
                self.owners.insert(new, owner);
            }
            Command::Clear(after_ms) => self.clear_at_ms = Some(at.time_ms().saturating_add(after_ms)),
        }
        Ok(())
    }
}

impl Backend for Roster {
    const VERSION: &str = "roster 1";
    const STRICT_CHECKS: bool = cfg!(any(feature = "second", test));
    const STREAMS: &[(&str, Readers)] = &[("gone", Readers::Users)];
    type Codec = Json;
    type Command = Command;
    type Query = Question;
    type Reply = u64;

    fn init(config: &[u8]) -> Result<Self, String> {
        let variant = if config.is_empty() { Variant::Right } else { Json::decode([b"\"", config, b"\""].concat())? };
        Ok(Self { variant, ..Self::default() })
    }

    fn apply(&mut self, command: Command, at: &mut Apply) -> Result<u64, String> {
        let result = self.run(command, at);
        if result.is_err() && self.variant == Variant::CountedRefusals {
            self.refusals += 1;
            at.keep_changes();
        }
        result?;
        Ok(self.owners.len() as u64 + self.queries.get())
    }

    fn query(&self, question: Question, at: &mut Query) -> Result<u64, String> {
        Ok(match question {
            Question::Count => self.owners.len() as u64,
            Question::Owner(name) => {
                self.queries.update(|count| count + u64::from(self.variant == Variant::CountedQueries));
                self.owners.get(&name).ok_or("no such name")?.unwrap_or(0)
            }
            Question::Has(name) => {
                at.watch(&*name);
                self.owners.contains_key(&name).into()
            }
        })
    }

    fn expire_session(&mut self, session: u64, at: &mut Apply) {
        match self.variant {
            Variant::NoEnd => return,
            Variant::FaultyEnd if !cfg!(feature = "second") => panic!("the first build has a faulty end"),
            Variant::SlowEnd => (0..10_000_000).for_each(|round| _ = std::hint::black_box(round)),
            _ => {}
        }
        for (name, _) in self.owners.extract_if(.., |_, owner| *owner == Some(session)) {
            if self.variant == Variant::Events {
                at.emit("gone", &name);
            }
            at.changed(name);
        }
    }
}

/// It shows no progress, so followers of `has` miss these removals.
impl Timers for Roster {
    fn next_due_ms(&self) -> Option<u64> {
        self.clear_at_ms
    }

    fn due(&mut self, _at: &mut Apply) {
        (0..PORTION).for_each(|_| _ = self.owners.pop_first());
        self.clear_at_ms = self.clear_at_ms.filter(|_| !self.owners.is_empty());
    }
}

zraft_backend::export!(Roster, timers, streams);

#[cfg(test)]
mod tests;
