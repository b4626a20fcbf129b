//! Checks that the test cluster detects each kind of contract violation.

use std::cell::Cell;

use super::*;
use crate::{Origin, Query, Raw, Snapshot};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Violation {
    None,
    QueriesChange,
    Forgets,
    Cuts,
    Refuses,
    Empty,
}

/// Appends the bytes of all commands.
struct Text {
    violation: Violation,
    bytes: Vec<u8>,
    queries: Cell<u8>,
}

impl Text {
    fn start(violation: Violation) -> Cluster<Self> {
        let mut cluster = Cluster::start(format!("{violation:?}").as_bytes()).unwrap();
        cluster.write(&b"some".to_vec()).unwrap();
        let session = cluster.open_session();
        cluster.write_ephemeral(session, &b"thing".to_vec()).unwrap();
        cluster.query(&b"?".to_vec()).unwrap();
        cluster.end_session(session);
        cluster
    }
}

impl Backend for Text {
    const VERSION: &'static str = "text 1";
    type Codec = Raw;
    type Command = Vec<u8>;
    type Query = Vec<u8>;
    type Reply = Vec<u8>;

    fn init(config: &[u8]) -> Result<Self, String> {
        let all = [
            Violation::None,
            Violation::QueriesChange,
            Violation::Forgets,
            Violation::Cuts,
            Violation::Refuses,
            Violation::Empty,
        ];
        let violation = all.into_iter().find(|violation| format!("{violation:?}").as_bytes() == config);
        Ok(Self { violation: violation.ok_or("no such violation")?, bytes: Vec::new(), queries: Cell::new(0) })
    }

    fn apply(&mut self, command: Vec<u8>, at: &mut Apply) -> Result<Vec<u8>, String> {
        if command.contains(&0) {
            return Err("a zero".to_owned());
        }
        self.bytes.extend(command);
        at.changed("text");
        Ok(self.bytes.clone())
    }

    fn query(&self, _query: Vec<u8>, at: &mut Query) -> Result<Vec<u8>, String> {
        at.watch("text");
        self.queries.set(self.queries.get() + u8::from(self.violation == Violation::QueriesChange));
        Ok(self.bytes.clone())
    }

    fn expire_session(&mut self, session: u64, at: &mut Apply) {
        self.bytes.extend(session.to_string().bytes());
        at.changed("text");
    }
}

impl Snapshot for Text {
    type Reader = (bool, usize);
    type Writer = (Text, Vec<u8>);

    fn next_chunk(&self, (began, position): &mut (bool, usize), max_bytes: usize) -> Option<Vec<u8>> {
        if !std::mem::replace(began, true) {
            let cut = if self.violation == Violation::Cuts { (max_bytes % 251) as u8 } else { 0 };
            return Some(vec![cut ^ self.queries.get()]);
        }
        let end = self.bytes.len().min(*position + max_bytes);
        let chunk = self.bytes[*position..end].to_vec();
        *position = end;
        (!chunk.is_empty() || self.violation == Violation::Empty).then_some(chunk)
    }

    fn begin(origin: &Origin) -> Result<(Text, Vec<u8>), String> {
        let text = Text::init(&origin.config)?;
        if text.violation == Violation::Refuses { Err("no good".to_owned()) } else { Ok((text, Vec::new())) }
    }

    fn take_chunk((_, bytes): &mut (Text, Vec<u8>), chunk: Vec<u8>) -> Result<(), String> {
        bytes.extend(chunk);
        Ok(())
    }

    fn finish((mut text, mut bytes): (Text, Vec<u8>)) -> Result<Text, String> {
        if text.violation == Violation::Forgets && bytes.len() > 1 {
            bytes.pop();
        }
        text.bytes = bytes.split_off(1);
        Ok(text)
    }
}

fn panic_message(of: impl FnOnce() + std::panic::UnwindSafe) -> String {
    let panic = std::panic::catch_unwind(of).expect_err("the violation is found");
    match panic.downcast::<String>() {
        Ok(message) => *message,
        Err(panic) => panic.downcast::<&str>().expect("a message").to_string(),
    }
}

#[test]
fn a_correct_backend_passes() {
    let mut cluster = Text::start(Violation::None);
    cluster.restart();
    cluster.check();
    assert_eq!(cluster.state().bytes, b"something2");
}

#[test]
fn each_violation_is_detected() {
    for (violation, expected) in [
        (Violation::QueriesChange, "the query ? after entry 3 changes the state"),
        (Violation::Forgets, "the restored state produces a different snapshot"),
        (Violation::Cuts, "depend on the chunk size"),
        (Violation::Refuses, "refused its own snapshot: no good"),
        (Violation::Empty, "a chunk of 0 bytes"),
    ] {
        let found = panic_message(move || Text::start(violation).check());
        assert!(found.contains(expected), "{violation:?}: {found}");
    }
    assert!(Cluster::<Text>::start(b"fast").is_err());
}

#[test]
fn triggers_fire_for_changes_after_their_query() {
    let mut cluster = Text::start(Violation::None);
    let (reply, trigger) = cluster.watch(&b"?".to_vec());
    assert_eq!(reply.unwrap(), b"something2");
    assert_eq!(cluster.write_bytes(b"\0"), Err("a zero".to_owned()));
    assert!(!cluster.has_fired(trigger));
    assert!(cluster.changed().is_empty());
    cluster.write(&b"!".to_vec()).unwrap();
    assert!(cluster.has_fired(trigger));
    assert_eq!((cluster.changed(), cluster.index()), (&[b"text".to_vec()][..], 6));
}

#[test]
fn samples_list_every_call() {
    let mut cluster = Text::start(Violation::None);
    cluster.wait_ms(50);
    cluster.write(&b"hex:".to_vec()).unwrap();
    cluster.write(&vec![1, 255]).unwrap();
    let expected =
        "write some\nsession s2\nephemeral s2 thing\nquery ?\nend s2\nskip 50\nwrite hex:6865783a\nwrite hex:01ff\n";
    assert_eq!(cluster.samples(), expected);
}

/// Remembers the caller of each command and of each end of a session. A query appends its own.
#[derive(serde::Serialize, serde::Deserialize)]
struct Visitors(Vec<String>);

impl Backend for Visitors {
    const VERSION: &'static str = "visitors 1";
    type Codec = crate::Bincode;
    type Command = ();
    type Query = ();
    type Reply = Vec<String>;

    fn init(_config: &[u8]) -> Result<Self, String> {
        Ok(Self(Vec::new()))
    }

    fn apply(&mut self, (): (), at: &mut Apply) -> Result<Vec<String>, String> {
        self.0.push(format!("{:?}", at.caller()));
        Ok(self.0.clone())
    }

    fn query(&self, (): (), at: &mut Query) -> Result<Vec<String>, String> {
        Ok([&self.0[..], &[format!("{:?}", at.caller())]].concat())
    }

    fn expire_session(&mut self, _session: u64, at: &mut Apply) {
        self.0.push(format!("{:?}", at.caller()));
    }
}

#[test]
fn calls_have_their_callers_also_when_they_are_replayed() {
    let mut cluster = Cluster::<Visitors>::start(b"").unwrap();
    cluster.write(&()).unwrap();
    let of_ann = cluster.act_as(Caller::user("ann")).open_session();
    cluster.act_as(Caller::Anonymous).write(&()).unwrap();
    cluster.write_ephemeral(of_ann, &()).unwrap();
    cluster.end_session(of_ann);

    let seen = cluster.act_as(Caller::user("bob")).query(&()).unwrap();
    assert_eq!(seen, ["Administrator", "Anonymous", r#"User("ann")"#, "Host", r#"User("bob")"#]);
    cluster.check();
    let samples = "write \nuser ann\nsession s2\nanonymous\nwrite \nephemeral s2 \nend s2\nuser bob\nquery \n";
    assert_eq!(cluster.samples(), samples);
}
