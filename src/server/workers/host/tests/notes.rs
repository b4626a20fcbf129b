//! A native service that keeps notes by name. Its only function takes a word and returns a string:
//!
//! | word | effect |
//! |---|---|
//! | `name=text` | writes a note |
//! | `due=ms`, `due=never` | sets or cancels a timer |
//! | `name`, `->name` | reads a note, or the note that it names |
//! | `a..b` | counts the notes in a range |
//! | `now` | reads the clock |
//! | `whose` | reads the caller's name if the note `private` is set, and otherwise the note `a` |
//! | `wait` | blocks until the [`Gate`] opens |
//! | `open` | opens the gate |

use std::sync::{Condvar, Mutex};

use super::*;
use crate::interface::{Call, Function, Interface, Type, Value, encode_arguments};
use crate::machine::{Fault, Key};
use crate::service::{self, Completed, Invocation, KeyRange, Order, Returned, Transaction};

#[derive(Clone)]
struct Notes {
    interface: Arc<Interface>,
    gate: Arc<Gate>,
}

/// Signals that the query `wait` has started, and lets it finish.
#[derive(Default)]
pub(super) struct Gate {
    state: Mutex<(bool, bool)>,
    changed: Condvar,
}

impl Gate {
    pub(super) fn await_query(&self) {
        let state = self.state.lock().unwrap();
        drop(self.changed.wait_while(state, |(has_begun, _)| !*has_begun).unwrap());
    }

    pub(super) fn open(&self) {
        self.state.lock().unwrap().1 = true;
        self.changed.notify_all();
    }

    fn pass(&self) {
        let mut state = self.state.lock().unwrap();
        state.0 = true;
        self.changed.notify_all();
        drop(self.changed.wait_while(state, |(_, is_open)| !*is_open).unwrap());
    }
}

impl TestPeer {
    /// Like [`with_log`](Self::with_log), but runs the notes.
    pub(super) fn with_notes(words: &[&str]) -> (Self, Arc<Gate>) {
        let functions = [("run".to_owned(), function())].into_iter().collect();
        let interface = Arc::new(Interface { package: "test:notes".to_owned(), functions, rules: None });
        let gate = Arc::<Gate>::default();
        let peer = Self::with_log(&[]).with_service(Arc::new(Notes { interface, gate: Arc::clone(&gate) }));
        peer.append((2..).zip(words).map(|(index, word)| note(index, word)).collect());
        (peer, gate)
    }
}

impl Functions for Notes {
    fn interface(&self) -> &Arc<Interface> {
        &self.interface
    }

    fn has_events(&self) -> bool {
        false
    }

    fn has_migration(&self) -> bool {
        false
    }

    fn for_trials(&self) -> Option<Arc<dyn Functions>> {
        Some(Arc::new(self.clone()))
    }

    fn run(
        &self,
        invocation: Invocation<'_>,
        mut transaction: Box<Transaction>,
        _: Budget,
    ) -> Result<Completed, Fault> {
        let Invocation::Call { arguments, .. } = invocation else { panic!("{invocation:?}") };
        let [Value::String(word)] = &arguments[..] else { panic!("{arguments:?}") };
        match word.as_str() {
            "wait" => self.gate.pass(),
            "open" => self.gate.open(),
            _ => {}
        }
        let result = Ok(Returned::Value(Some(Value::String(run(&mut transaction, word).unwrap()))));
        Ok(Completed { transaction, result, fuel: 0 })
    }
}

fn run(store: &mut Transaction, word: &str) -> Result<String, service::StoreError> {
    let key = |name: &str| Key::copy_from_slice(name.as_bytes());
    if let Some((start, end)) = word.split_once("..") {
        let page = store.scan(&KeyRange { start: key(start), end: Some(key(end)) }, Order::Ascending, 100)?;
        return Ok(page.entries.len().to_string());
    }
    let mut read = |name: &str| Ok(String::from_utf8(store.get(&key(name))?.unwrap_or_default().into()).unwrap());
    if word == "whose" {
        return if read("private")?.is_empty() {
            read("a")
        } else {
            Ok(store.caller().client.clone().unwrap_or_default())
        };
    }
    match (word.strip_prefix("->"), word.split_once('=')) {
        (Some(name), _) => return read(name).and_then(|next: String| read(&next)),
        (_, None) if word == "now" => return Ok(store.now_ms().to_string()),
        (_, None) if word == "draw" => return Ok(format!("{} {:?}", read("a")?, store.seed().unwrap().expose())),
        (_, None) => return read(word),
        (_, Some(("due", "never"))) => store.cancel_timer("due")?,
        (_, Some(("due", at_ms))) => store.set_timer("due", at_ms.parse().unwrap(), Bytes::new())?,
        (_, Some((name, text))) => store.put(key(name), key(text))?,
    }
    Ok(String::new())
}

fn function() -> Function {
    Function { docs: None, params: vec![("word".to_owned(), Type::String)], result: Some(Type::String) }
}

pub(super) fn request(word: &str) -> Bytes {
    let arguments = encode_arguments(&[Value::String(word.to_owned())]);
    Call { window: 1, function: "run".to_owned(), digest: function().digest(), arguments }.encode()
}

pub(super) fn reply_text(reply: &[u8]) -> String {
    let Ok(Some(Value::String(text))) = function().decode_result(reply) else { panic!("{reply:?}") };
    text
}

pub(super) fn note(index: u64, word: &str) -> Entry {
    Entry { payload: Payload::Data(Command::Write { data: request(word) }.encode()), ..entry(index, "") }
}

pub(super) fn query(word: &str) -> Query {
    let (requester, wanted) = (Requester::Client(Ticket(1)), Wanted::Answer(request(word)));
    Query {
        requester,
        origin: Default::default(),
        client: None,
        claims: Default::default(),
        session: None,
        wanted,
        deadline_ms: 0,
        time: QueryTime::Recent,
    }
}
