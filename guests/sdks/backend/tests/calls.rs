//! The JSON of typed calls, and the ends of sessions in a derived backend.
#![cfg(feature = "calls")]
#![allow(missing_docs)]

use serde::{Deserialize, Serialize};
use zraft_backend::testing::Cluster;
use zraft_backend::{Apply, Backend, Encode, Ephemeral, Query, Session, api};

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub struct Seat {
    row: u8,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub enum Error {
    Taken { by: u64 },
}

#[api]
trait Room {
    fn join(&mut self, name: String, seats: Option<Vec<Seat>>, session: Session) -> Result<(), Error>;
    fn note(&mut self, at: u8, session: Option<Session>, context: &mut Apply) -> bool;
    fn names(&self, #[serde(default)] skip: usize) -> Vec<String>;
    fn left(&self) -> Result<Vec<String>, String>;

    #[call(rename = "Kick", unnamed, reply = "done")]
    fn kick(&mut self, name: String);
    #[call(untagged, reply = "twice")]
    fn double(&mut self, number: u8) -> u16;
    #[call(untagged)]
    fn ignore(&mut self, _number: u16) {}
    #[cfg(any())]
    fn absent(&mut self, session: Session);
}

#[derive(Backend, Default, Serialize, Deserialize)]
#[backend(api = RoomApi, version = "room 1", on_end = Self::count_end)]
pub struct State {
    #[backend(on_end = Self::leave)]
    names: Ephemeral<String, ()>,
    notes: Ephemeral<u8, ()>,
    left: Vec<String>,
    ends: u8,
}

impl State {
    fn leave(&mut self, name: String, (): (), _at: &mut Apply) {
        assert!(self.notes.get(&2).is_none(), "all maps have lost the session's entries");
        self.left.push(name);
    }

    fn count_end(&mut self, _session: Session, _at: &mut Apply) {
        self.ends += 1;
    }
}

impl Room for State {
    fn join(&mut self, name: String, _seats: Option<Vec<Seat>>, session: Session) -> Result<(), Error> {
        self.names.owner(&name).map_or(Ok(()), |owner| Err(Error::Taken { by: owner.id() }))?;
        self.names.insert(session, name, ());
        Ok(())
    }

    fn note(&mut self, at: u8, session: Option<Session>, _context: &mut Apply) -> bool {
        session.map(|session| self.notes.insert(session, at, ())).is_some()
    }

    fn names(&self, skip: usize) -> Vec<String> {
        self.names.keys().skip(skip).cloned().collect()
    }

    fn left(&self) -> Result<Vec<String>, String> {
        if self.left.is_empty() { Err("nobody has left".to_owned()) } else { Ok(self.left.clone()) }
    }

    fn kick(&mut self, name: String) {
        self.names.remove(&name);
    }

    fn double(&mut self, number: u8) -> u16 {
        2 * u16::from(number)
    }
}

fn text(reply: Result<<State as Backend>::Reply, String>) -> Result<String, String> {
    reply.map(|reply| String::from_utf8(<State as Backend>::Codec::encode(&reply).unwrap()).unwrap())
}

#[test]
fn messages_are_json_that_people_can_type() {
    let mut state = State::default();
    let mut send = |json: &str, session| text(state.apply(json.into(), &mut Apply::at(1, 0).ephemeral(session)));
    assert_eq!(send(r#"{"join": {"name": "ann"}}"#, Some(7)).unwrap(), "null");
    assert_eq!(send(r#"{"join": {"name": "ann"}}"#, Some(8)).unwrap_err(), r#"{"Taken":{"by":7}}"#);
    assert_eq!(send(r#"{"Kick": "bob"}"#, None).unwrap(), r#""done""#);
    assert_eq!(send("21", None).unwrap(), r#"{"twice":42}"#);

    let ask = |json: &str| text(state.query(json.into(), &mut Query::default()));
    assert_eq!([ask(r#""names""#).unwrap(), ask(r#"{"names": {"skip": 1}}"#).unwrap()], [r#"["ann"]"#, "[]"]);
    assert_eq!([r#""left""#, r#"{"left": {}}"#].map(|json| ask(json).unwrap_err()), ["nobody has left"; 2]);
    assert_eq!(join("ann".into(), None).0.unwrap(), br#"{"join":{"name":"ann"}}"#);
    assert!(ask(r#"{"names": {"skipp": 1}}"#).unwrap_err().starts_with("malformed query: unknown field `skipp`"));
}

#[test]
fn a_call_with_unknown_fields_or_sent_in_the_wrong_way_is_refused() {
    for (json, session) in [
        (r#"{"join": {"name": "ann", "seat": []}}"#, Some(7)),
        (r#"{"join": {"name": "ann", "seats": [{"row": 1, "column": 2}]}}"#, Some(7)),
        (r#"{"join": {"name": "ann"}}"#, None),
        (r#"{"Kick": "ann"}"#, Some(7)),
    ] {
        let mut state = State::default();
        let refusal = text(state.apply(json.into(), &mut Apply::at(1, 0).ephemeral(session))).unwrap_err();
        assert!(refusal.starts_with("malformed command: ") && state.names.is_empty(), "{json}: {refusal}");
    }
}

#[test]
fn entries_end_with_the_session_that_owns_them_last() {
    let mut cluster = Cluster::<State>::start(b"").unwrap();
    let (first, second) = (cluster.open_session(), cluster.open_session());
    for name in ["cleo", "ann", "bob"] {
        cluster.call_in(first, join(name.into(), Some(vec![Seat { row: 1 }]))).unwrap();
    }
    assert_eq!(cluster.call_in(second, join("ann".into(), None)), Err(Error::Taken { by: first.id() }));
    cluster.call_in(second, kick("bob".into()));
    assert_eq!(
        [cluster.call_in(first, note(1)), cluster.call_in(second, note(1)), cluster.call(note(1))],
        [true, true, false]
    );
    assert_eq!((cluster.call(double(4)), cluster.call(left())), (8, Err("nobody has left".to_owned())));

    cluster.call_in(first, note(2));
    cluster.restart();
    let (_, trigger) = cluster.watch_call(names(0));
    cluster.end_session(first);
    assert!(cluster.has_fired(trigger) && cluster.call(names(0)).is_empty());
    assert_eq!(cluster.call(left()).unwrap(), ["ann", "cleo"]);
    assert_eq!((cluster.state().notes.owner(&1), cluster.state().ends), (Some(second), 1));
    cluster.check();
}

#[test]
fn a_call_without_its_name_is_not_sent_if_another_would_run() {
    assert_eq!([ignore(255).0.is_ok(), ignore(256).0.is_ok()], [false, true]);
}
