//! Events in the test cluster, by the rules of a node.

use crate::context::{Emitted, Events};
use crate::{Apply, Backend};

/// The most that one entry may emit, counting [`EVENT_COST`] bytes more for each event.
const MAX_EMITTED_BYTES: usize = 1 << 20;
const MAX_EMITTED_BYTES_OF_END: usize = 8 << 20;
const EVENT_COST: usize = 16;

/// What an entry has reported besides its reply.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Effects {
    pub(super) changed: Vec<Vec<u8>>,
    pub(super) events: Vec<Emitted>,
    /// Whether the call has said that its work stays.
    pub(super) is_kept: bool,
}

impl Effects {
    /// Returns the effects of a call that has ended. Panics if a node would have trapped on one of its events.
    pub(super) fn of<B: Backend>(mut at: Apply) -> Self {
        let Events { emitted, kept } = at.take_events();
        Self { is_kept: kept.is_some(), ..Self::checked::<B>(at.into_changed(), emitted, MAX_EMITTED_BYTES) }
    }

    /// Like [`of`](Self::of), for the end of a session.
    pub(super) fn of_end<B: Backend>(mut at: Apply) -> Self {
        let events = at.take_events().emitted;
        Self::checked::<B>(at.into_changed(), events, MAX_EMITTED_BYTES_OF_END)
    }

    /// Like [`of`](Self::of), for a command that was refused.
    pub(super) fn of_refusal<B: Backend>(mut at: Apply) -> Self {
        let Events { emitted, kept } = at.take_events();
        let effects = Self::checked::<B>(at.into_changed(), emitted, MAX_EMITTED_BYTES);
        assert!(
            effects.events.len() == kept.unwrap_or(0),
            "the command is refused after an event: refuse first, or call `keep_events` after work that stays"
        );
        Self { is_kept: kept.is_some(), ..effects }
    }

    fn checked<B: Backend>(changed: Vec<Vec<u8>>, events: Vec<Emitted>, max_bytes: usize) -> Self {
        events.iter().for_each(|(stream, _)| check_declared::<B>(stream));
        let bytes: usize = events.iter().map(|(_, data)| EVENT_COST + data.len()).sum();
        assert!(
            bytes <= max_bytes,
            "the call emits {bytes} bytes, counting {EVENT_COST} for each event; the limit is {max_bytes}"
        );
        Self { changed, events, is_kept: false }
    }
}

pub(super) fn check_declared<B: Backend>(stream: &str) {
    let is_declared = B::STREAMS.iter().any(|(name, _)| *name == stream);
    assert!(is_declared, "the backend has no stream '{stream}': add it to `Backend::STREAMS`");
}

#[cfg(test)]
mod tests {
    use crate::testing::Cluster;
    use crate::{Apply, Backend, Bincode, Query, Readers, Timers};

    /// A command names a stream and the events for it. Instead of an event, it can have the step "due" or "keep", or
    /// "no" for a refusal.
    #[derive(serde::Serialize, serde::Deserialize)]
    struct Radio {
        due_ms: Option<u64>,
    }

    impl Backend for Radio {
        const VERSION: &'static str = "radio 1";
        const STREAMS: &[(&str, Readers)] = &[("news", Readers::Users), ("music", Readers::Anybody)];
        type Codec = Bincode;
        type Command = (String, Vec<String>);
        type Query = ();
        type Reply = ();

        fn init(_config: &[u8]) -> Result<Self, String> {
            Ok(Self { due_ms: None })
        }

        fn apply(&mut self, (stream, events): Self::Command, at: &mut Apply) -> Result<(), String> {
            for event in &events {
                match event.as_str() {
                    "due" => self.due(at),
                    "keep" => at.keep_events(),
                    "no" => return Err("no".to_owned()),
                    _ => at.emit(&stream, event),
                }
            }
            self.due_ms = Some(at.time_ms() + 10);
            Ok(())
        }

        fn query(&self, (): (), _at: &mut Query) -> Result<(), String> {
            Ok(())
        }

        fn expire_session(&mut self, _session: u64, at: &mut Apply) {
            at.emit("news", "end");
        }
    }

    impl Timers for Radio {
        fn next_due_ms(&self) -> Option<u64> {
            self.due_ms
        }

        fn due(&mut self, at: &mut Apply) {
            self.due_ms = None;
            at.emit("news", "due");
        }
    }

    fn emit(cluster: &mut Cluster<Radio>, stream: &str, events: &[&str]) -> Result<(), String> {
        cluster.write(&(stream.to_owned(), events.iter().map(|event| (*event).to_owned()).collect()))
    }

    #[test]
    fn a_refusal_leaves_the_events_that_were_kept() {
        let mut cluster = Cluster::<Radio>::start(b"").unwrap();
        emit(&mut cluster, "news", &["due", "keep", "no"]).unwrap_err();
        assert_eq!(cluster.events("news"), [b"due"]);
        cluster.check();
    }

    #[test]
    #[should_panic(expected = "call `keep_events`")]
    fn a_refusal_cannot_drop_the_events_of_a_change() {
        let _ = emit(&mut Cluster::start(b"").unwrap(), "news", &["keep", "due", "no"]);
    }

    #[test]
    fn commands_sessions_and_timers_emit() {
        let mut cluster = Cluster::<Radio>::start(b"").unwrap().with_timers();
        emit(&mut cluster, "news", &["one", "two"]).unwrap();
        emit(&mut cluster, "music", &["song"]).unwrap();
        let session = cluster.open_session();
        cluster.end_session(session);
        cluster.restart();
        cluster.wait_ms(10);

        assert_eq!(cluster.events("news"), [b"one", b"two", b"end", b"due"]);
        assert_eq!(cluster.events("music"), [b"song"]);
        cluster.check();
    }

    #[test]
    #[should_panic(expected = "no stream 'sports'")]
    fn a_command_may_emit_only_into_declared_streams() {
        let _ = emit(&mut Cluster::start(b"").unwrap(), "sports", &["goal"]);
    }

    #[test]
    #[should_panic(expected = "emits 1048577 bytes")]
    fn the_events_of_a_command_are_limited() {
        let (cluster, large) = (&mut Cluster::start(b"").unwrap(), "x".repeat((1 << 20) - 32));
        emit(cluster, "news", &[&large, ""]).unwrap();
        let _ = emit(cluster, "news", &[&large, "x"]);
    }
}
