//! An in-process key-value backend for tests. A key that a session owns is removed when the session ends.
//!
//! | command | what it does | reply |
//! |---|---|---|
//! | `put KEY VALUE` | sets the key | its former value |
//! | `add KEY NUMBER` | adds to the key | the sum |
//! | `take KEY` | removes the key | its value; refused if there is none |
//! | `lease KEY VALUE MS` | sets the key for MS milliseconds | its expiry time |
//!
//! The last command that set a key determines whether a session owns it. Extra words in a command are ignored.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use zraft::codec;
use zraft::machine::{
    Backend, BackendAnswer, BackendCommand, BackendFactory, BackendOutcome, BackendReply, Budget, Fault, Key, Moment,
    Origin, StartError, StateReader,
};

/// The size of a snapshot chunk, in bytes.
const CHUNK_BYTES: usize = 7;

/// The value of each key, and the session that owns it.
type Data = BTreeMap<String, (String, Option<u64>)>;

/// One call into a backend.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Call {
    Apply(Vec<BackendCommand>),
    Expire { at: Moment, session: u64 },
    Advance { at: Moment },
}

impl Call {
    /// Returns whether the call was made with `moment` as the current one.
    pub fn is_at(&self, moment: Moment) -> bool {
        match self {
            Self::Apply(commands) => commands.iter().all(|command| command.at == moment),
            Self::Expire { at, .. } | Self::Advance { at } => *at == moment,
        }
    }
}

/// Creates backends that record their calls.
#[derive(Clone, Default)]
pub struct KeysFactory {
    calls: Arc<Mutex<Vec<Call>>>,
}

struct Keys {
    data: Data,
    /// The expiry times of leased keys.
    ends: BTreeMap<String, u64>,
    factory: KeysFactory,
}

impl KeysFactory {
    /// Returns the calls since the last `take_calls`.
    pub fn take_calls(&self) -> Vec<Call> {
        std::mem::take(&mut self.calls.lock().expect("no thread panics while it holds the lock"))
    }

    fn record(&self, call: Call) {
        self.calls.lock().expect("no thread panics while it holds the lock").push(call);
    }
}

impl BackendFactory for KeysFactory {
    fn init(&self, _at: Moment, _config: &[u8]) -> Result<Box<dyn Backend>, StartError> {
        Ok(Box::new(Keys { data: Data::new(), ends: BTreeMap::new(), factory: self.clone() }))
    }

    fn restore(
        &self,
        _at: Moment,
        _origin: &Origin,
        chunks: &mut dyn FnMut() -> Result<Option<Bytes>, String>,
    ) -> Result<Box<dyn Backend>, StartError> {
        let mut bytes = Vec::new();
        while let Some(chunk) = chunks().map_err(StartError::Source)? {
            bytes.extend_from_slice(&chunk);
        }
        let (data, ends) = codec::decode(&bytes).map_err(|error| StartError::Refused(error.to_string()))?;
        Ok(Box::new(Keys { data, ends, factory: self.clone() }))
    }
}

impl Keys {
    /// Runs a command. Returns its reply and the key that it changed.
    fn run(&mut self, command: &BackendCommand) -> Result<(String, String), String> {
        let text = std::str::from_utf8(&command.data).map_err(|error| error.to_string())?;
        let words: Vec<_> = text.split(' ').collect();
        let mut set = |key: &str, value: &str| self.data.insert(key.to_owned(), (value.to_owned(), command.session));
        let ends = &mut self.ends;
        match words[..] {
            ["lease", key, value, ms, ..] => {
                let ms: u64 = ms.parse().map_err(|_| format!("'{ms}' is no number"))?;
                set(key, value);
                let end_ms = command.at.time_ms + ms;
                ends.insert(key.to_owned(), end_ms);
                Ok((format!("until {end_ms}"), key.to_owned()))
            }
            ["put", key, value, ..] => {
                ends.remove(key);
                let before = set(key, value);
                Ok((before.map_or("was nothing".to_owned(), |(value, _)| format!("was {value}")), key.to_owned()))
            }
            ["add", key, number, ..] => {
                let number: u64 = number.parse().map_err(|_| format!("'{number}' is no number"))?;
                let before = self.data.get(key).map_or(Ok(0), |(value, _)| value.parse());
                let before: u64 = before.map_err(|_| format!("{key} is no number"))?;
                let sum = (before + number).to_string();
                ends.remove(key);
                self.data.insert(key.to_owned(), (sum.clone(), command.session));
                Ok((sum, key.to_owned()))
            }
            ["take", key, ..] => {
                ends.remove(key);
                let (value, _) = self.data.remove(key).ok_or(format!("there is no {key}"))?;
                Ok((value, key.to_owned()))
            }
            _ => Err(format!("'{text}' is no command")),
        }
    }
}

impl Backend for Keys {
    fn version(&mut self) -> Result<String, Fault> {
        Ok("keys 1".to_owned())
    }

    fn apply(&mut self, commands: &[BackendCommand]) -> Result<Vec<BackendOutcome>, Fault> {
        self.factory.record(Call::Apply(commands.to_vec()));
        let outcome = |command: &BackendCommand| match self.run(command) {
            Ok((reply, key)) => BackendOutcome { reply: Ok(reply.into()), changed: vec![key.into()] },
            Err(refusal) => BackendOutcome { reply: BackendReply::Err(refusal), changed: vec![] },
        };
        Ok(commands.iter().map(outcome).collect())
    }

    fn next_deadline_ms(&self) -> Option<u64> {
        self.ends.values().min().copied()
    }

    fn advance_time(&mut self, at: Moment) -> Result<Vec<Key>, Fault> {
        self.factory.record(Call::Advance { at });
        let ended: Vec<_> = self.ends.extract_if(.., |_, end_ms| *end_ms <= at.time_ms).map(|(key, _)| key).collect();
        ended.iter().for_each(|key| drop(self.data.remove(key)));
        Ok(ended.into_iter().map(Key::from).collect())
    }

    /// Returns every key with its value and its owning session, if any.
    fn query(&mut self, _at: Moment, _request: &[u8]) -> Result<BackendAnswer, Fault> {
        let show = |(key, (value, owner)): (&String, &(String, Option<u64>))| match owner {
            None => format!("{key}={value}"),
            Some(session) => format!("{key}={value} of session {session}"),
        };
        let all: Vec<_> = self.data.iter().map(show).collect();
        Ok(BackendAnswer { reply: Ok(all.join(", ").into()), watched: vec![] })
    }

    fn expire_session(&mut self, at: Moment, session: u64) -> Result<Vec<Key>, Fault> {
        self.factory.record(Call::Expire { at, session });
        let gone = self.data.extract_if(.., |_, (_, owner)| *owner == Some(session));
        let gone: Vec<_> = gone.map(|(key, _)| key).collect();
        self.ends.retain(|key, _| !gone.contains(key));
        Ok(gone.into_iter().map(Key::from).collect())
    }

    fn read_state(&mut self, _at: Moment, _budget: Budget) -> Result<Box<dyn StateReader + '_>, Fault> {
        let bytes = codec::encode(&(&self.data, &self.ends));
        let chunks: Vec<_> = bytes.chunks(CHUNK_BYTES).map(Bytes::copy_from_slice).collect();
        Ok(Box::new(chunks.into_iter()))
    }
}
