//! `zraft events`: lists the streams of a cluster, or prints the events of one.

use std::io::ErrorKind;
use std::time::Duration;

use clap::Args;
use data_encoding::BASE64;
use serde_json::json;

use crate::cli::common::connect::{ActingAs, Cluster};
use crate::cli::common::output::{Failure, Output, complain, print_text};
use crate::cli::common::printable::in_line;
use crate::cli::common::runtime::block_on;
use crate::cli::common::signals::Signals;
use crate::cli::common::units::size;
use crate::client::{EventEntry, EventsError, LightSession};
use crate::protocol::{Start, StreamInfo};
use crate::types::Index;

/// The pause after no peer has answered a follower.
const RETRY_PAUSE: Duration = Duration::from_millis(500);

#[derive(Debug, Args)]
pub(in crate::cli) struct Events {
    #[command(flatten)]
    cluster: Cluster,
    /// The stream whose events to print, one JSON object per line. Exits 5 if there is no such stream, or if the cursor
    /// has expired.
    stream: Option<String>,
    /// Where to begin: after the cursor of a line or of an export, at the `start` of what is kept, or `now`.
    #[arg(long, value_name = "CURSOR", default_value = "start", requires = "stream")]
    after: Start,
    /// Wait for further events, also while the cluster is unavailable.
    #[arg(long, short, requires = "stream")]
    follow: bool,
    /// Stop after this many events, and the remaining ones of the same log entry. [default: all]
    #[arg(long, value_name = "N", requires = "stream")]
    limit: Option<usize>,
    #[command(flatten)]
    caller: ActingAs,
}

/// Prints entries, until it has reached its limit or the reader has left.
struct Printer {
    events_left: usize,
}

/// Waits for a cluster that is unavailable, with one warning for each outage.
#[derive(Default)]
struct Outage {
    has_warned: bool,
}

impl Events {
    pub(in crate::cli) fn run(self, output: Output) -> Result<(), Failure> {
        block_on(async {
            let session = self.cluster.session_as(&self.caller)?;
            let Some(stream) = &self.stream else { return list(&session, output).await };
            let printer = Printer { events_left: self.limit.unwrap_or(usize::MAX) };
            if !self.follow {
                return print_past(&session, stream, self.after, printer).await;
            }

            let mut signals = Signals::listen()?;
            tokio::select! {
                followed = follow(&session, stream, self.after, printer) => followed,
                () = signals.received() => Ok(()),
            }
        })
    }
}

async fn list(session: &LightSession, output: Output) -> Result<(), Failure> {
    let listed = session.streams().await?;
    let now = listed.now.to_string();
    for StreamInfo { name, readers, is_table, oldest, size_bytes, .. } in &listed.streams {
        let (shown, kind) = (in_line(name.as_bytes()), if *is_table { "changes of a table" } else { "events" });
        let kept = format!("keeps {} after {oldest}", size(*size_bytes));
        output.result(
            format_args!("{shown}  {kind}  for {}  {kept}", in_line(readers.as_bytes())),
            &json!({
                "stream": name, "table": is_table, "readers": readers, "bytes": size_bytes,
                "oldest": oldest.to_string(), "now": now,
            }),
        );
    }
    if listed.streams.is_empty() {
        output.say("the component has no stream that this caller may read");
    }
    Ok(())
}

/// Prints the events of all writes that were acknowledged before.
async fn print_past(session: &LightSession, stream: &str, start: Start, mut printer: Printer) -> Result<(), Failure> {
    let end = session.streams().await?.now.index();
    let mut events = session.events(stream, start).await?;
    loop {
        let mut is_empty = true;
        while printer.wants_more()
            && let Some(entry) = events.try_next()?
        {
            printer.print(&entry)?;
            is_empty = false;
        }

        if is_empty || !printer.wants_more() || events.cursor().index() >= end {
            return Ok(());
        }
        events = session.events(stream, Start::After(events.cursor())).await?;
    }
}

async fn follow(session: &LightSession, stream: &str, start: Start, mut printer: Printer) -> Result<(), Failure> {
    let mut outage = Outage::default();
    let mut events = loop {
        match session.events(stream, start).await {
            Ok(events) => break events,
            Err(error) => outage.wait(error, "begin").await?,
        }
    };

    outage.end();
    while printer.wants_more() {
        match events.next_or_progress().await {
            Ok(entry) => {
                outage.end();
                entry.iter().try_for_each(|entry| printer.print(entry))?;
            }
            Err(error) => outage.wait(error, &format!("continue after {}", events.cursor())).await?,
        }
    }
    Ok(())
}

impl Outage {
    /// Pauses before the next attempt, or fails if waiting does not help. `purpose` completes "waiting to …".
    async fn wait(&mut self, error: EventsError, purpose: &str) -> Result<(), Failure> {
        if !matches!(&error, EventsError::Session(error) if error.is_outage()) {
            return Err(error.into());
        }
        if !std::mem::replace(&mut self.has_warned, true) {
            complain(format_args!("warning: {error}; waiting to {purpose}"));
        }
        tokio::time::sleep(RETRY_PAUSE).await;
        Ok(())
    }

    fn end(&mut self) {
        self.has_warned = false;
    }
}

impl Printer {
    fn wants_more(&self) -> bool {
        self.events_left > 0
    }

    fn print(&mut self, entry: &EventEntry) -> Result<(), Failure> {
        self.events_left = match print_text(&lines(entry)) {
            Ok(()) => self.events_left.saturating_sub(entry.events.len()),
            Err(error) if error.kind() == ErrorKind::BrokenPipe => 0,
            Err(error) => return Err(Failure::failed(format!("cannot write the output: {error}"))),
        };
        Ok(())
    }
}

/// Only the last line has the entry's cursor, so a reader that stops within the entry gets it again instead of losing the
/// rest.
fn lines(EventEntry { index, time_ms, cursor, events, is_json, .. }: &EventEntry) -> String {
    let before = cursor.at(Index(index.0.saturating_sub(1)));
    let mut lines = String::new();
    for (position, event) in events.iter().enumerate() {
        let cursor = if position + 1 == events.len() { *cursor } else { before };
        let (key, value) = match str::from_utf8(event) {
            Ok(json) if *is_json => ("event", json.to_owned()),
            Ok(text) => ("event", json!(text).to_string()),
            Err(_) => ("base64", json!(BASE64.encode(event)).to_string()),
        };
        lines.push_str(&format!(r#"{{"cursor":"{cursor}","index":{},"time_ms":{time_ms},"{key}":{value}}}"#, index.0));
        lines.push('\n');
    }
    lines
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    #[test]
    fn the_events_of_a_backend_are_text_or_base64_and_only_the_last_has_the_cursor_of_their_entry() {
        let events = vec![Bytes::from_static(b"a\n\x1b"), Bytes::from_static(b"\xff")];
        let cursor = "00000000000000ab-19".parse().unwrap();
        let lines = lines(&EventEntry { index: Index(19), time_ms: 4, cursor, events, is_json: false });
        assert_eq!(
            Vec::from_iter(lines.lines()),
            [
                r#"{"cursor":"00000000000000ab-18","index":19,"time_ms":4,"event":"a\n\u001b"}"#,
                r#"{"cursor":"00000000000000ab-19","index":19,"time_ms":4,"base64":"/w=="}"#,
            ]
        );
    }
}
