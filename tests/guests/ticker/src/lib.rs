//! A map of keys to values that emits events, for tests and benchmarks of streams.
//!
//! The first byte of a command is its action. The next 8 bytes, or all that remain, are a key, and the rest is a value.
//! An event is the command without its first byte.
//!
//! | action | what it does |
//! |---|---|
//! | 0 | Puts the value. |
//! | 1 | Puts the value, and emits into `ticks`, which users may read. |
//! | 2 | Emits into `ticks`, and then refuses the command. |
//! | 3 | Emits into a stream that is not declared. |
//! | 4 | Emits into `ticks`, and then panics. |
//! | 5 | Emits into `secret`, which only administrators may read. |
//! | 6 | Does 1, keeps its event, and then refuses the command. |
//! | 7 | Does the same, but keeps too early, which breaks the contract. |
//!
//! The reply to a command is empty. A query is a key, and returns its value, which is empty if the key is missing. The
//! end of a session emits `expired` into `ticks`.

use std::collections::BTreeMap;

use zraft_backend::{Apply, Backend, Query, Raw, Readers};

const KEY_BYTES: usize = 8;

const TICKS: &str = "ticks";
const SECRET: &str = "secret";

#[derive(Default, serde::Serialize, serde::Deserialize)]
struct Ticker(BTreeMap<Vec<u8>, Vec<u8>>);

impl Ticker {
    fn put(&mut self, key_and_value: &[u8], at: &mut Apply) {
        let (key, value) = key_and_value.split_at(KEY_BYTES.min(key_and_value.len()));
        self.0.insert(key.to_vec(), value.to_vec());
        at.changed(key);
    }
}

impl Backend for Ticker {
    const VERSION: &'static str = "ticker 1";
    const STREAMS: &[(&str, Readers)] = &[(TICKS, Readers::Users), (SECRET, Readers::Admins)];
    type Codec = Raw;
    type Command = Vec<u8>;
    type Query = Vec<u8>;
    type Reply = Vec<u8>;

    fn init(_config: &[u8]) -> Result<Self, String> {
        Ok(Self::default())
    }

    fn apply(&mut self, command: Vec<u8>, at: &mut Apply) -> Result<Vec<u8>, String> {
        let (action, rest) = command.split_first().ok_or("the command is empty")?;
        match action {
            0 => self.put(rest, at),
            1 => {
                self.put(rest, at);
                at.emit(TICKS, rest);
            }
            2 => {
                at.emit(TICKS, rest);
                return Err("refused after an event".to_owned());
            }
            3 => at.emit("undeclared", rest),
            4 => {
                at.emit(TICKS, rest);
                panic!("crashed after an event");
            }
            5 => at.emit(SECRET, rest),
            6 | 7 => {
                at.keep_events();
                self.put(rest, at);
                at.emit(TICKS, rest);
                if *action == 6 {
                    at.keep_events();
                }
                return Err("refused after a change".to_owned());
            }
            _ => return Err(format!("there is no action {action}")),
        }
        Ok(Vec::new())
    }

    fn query(&self, key: Vec<u8>, at: &mut Query) -> Result<Vec<u8>, String> {
        let value = self.0.get(&key).cloned().unwrap_or_default();
        at.watch(key);
        Ok(value)
    }

    fn expire_session(&mut self, _session: u64, at: &mut Apply) {
        at.emit(TICKS, "expired");
    }
}

zraft_backend::export!(Ticker, streams);

#[test]
fn each_action_does_what_the_table_says() {
    let mut cluster = zraft_backend::testing::Cluster::<Ticker>::start(b"").unwrap();
    let commands = [&b"\x0012345678quiet"[..], b"\x01abcdefghloud", b"\x01short", b"\x02lost", b"\x05hidden"];
    assert_eq!(commands.map(|command| cluster.write_bytes(command).is_ok()), [true, true, true, false, true]);
    let session = cluster.open_session();
    cluster.end_session(session);

    assert_eq!(cluster.events(TICKS), [&b"abcdefghloud"[..], b"short", b"expired"]);
    assert_eq!(cluster.events(SECRET), [b"hidden"]);
    let values = ["12345678", "abcdefgh", "missing"].map(|key| cluster.query(&key.into()).unwrap());
    assert_eq!(values, [&b"quiet"[..], b"loud", b""]);
    cluster.check();
}
