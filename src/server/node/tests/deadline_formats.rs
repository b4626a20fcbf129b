//! The messages and the entries for the deadlines of sessions and timers. `formats` says what to do if they change.

use std::path::Path;

use super::formats::Golden;
use crate::machine::Command;
use crate::protocol::SessionRequest;
use crate::protocol::session_deadlines::*;
use crate::types::SessionId;

#[test]
fn deadlines() {
    let write = SessionRequest::Write { seq: 2, acked_up_to: 1, is_ephemeral: false, data: "d".into() };
    let requests = [
        MultiplexedExtension::Hello,
        MultiplexedExtension::Session(DeadlineRequest::Timed { request: write, timeout_ms: 9 }),
        MultiplexedExtension::Session(DeadlineRequest::DropWrite { seq: 2, acked_up_to: 1 }),
    ];

    let mut golden = Golden::default();
    golden.add_each("request", requests.map(<WireMultiplexedRequest>::Extension));
    golden.add("event", &WireSessionEvent::Extension(DeadlineEvent::WriteDropped { seq: 2 }));
    golden.add("command", &Command::DroppedWrite { session: SessionId(3), seq: 2, acked_up_to: 1 });
    golden.add("timers", &Command::RunTimers { count: 300 });
    golden.check(&Path::new(env!("CARGO_MANIFEST_DIR")).join("src/server/node/tests/deadlines.golden"));
}
