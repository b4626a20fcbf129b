//! `zraft session`: a shell for the calls of a session, which also prints its notices. It reads lines from standard
//! input, so scripts can use it too.

mod line;

use std::io::{IsTerminal as _, Write as _};
use std::time::Duration;

use clap::Args;
use serde_json::json;
use tokio::sync::mpsc;

use crate::cli::common::connect::{ActingAs, Identity, Peers};
use crate::cli::common::input::next_line;
use crate::cli::common::output::{Failure, Output, bytes_as_json};
use crate::cli::common::runtime::block_on;
use crate::cli::using::kv::{absent, entry_as_json, entry_as_line};
use crate::client::{self, Ending, KvEntry, KvPage, KvSession, Notice, Notices};
use crate::protocol::TriggerId;
use crate::server::node::parse_millis;
use line::{HELP, Line};

/// Maximum number of input lines to read ahead.
const MAX_QUEUED_LINES: usize = 16;

#[derive(Debug, Args)]
#[command(after_help = HELP)]
pub(in crate::cli) struct Session {
    /// The cluster's name, or one or more of its peers, separated by commas: name@host:port.
    peers: Peers,
    /// Session timeout in milliseconds. The session expires if the cluster does not hear from this client for that
    /// long.
    #[arg(long, value_name = "MS", value_parser = parse_millis::<u64>, default_value_t = 10_000)]
    timeout_ms: u64,
    /// At the end of input, let the session expire instead of closing it.
    #[arg(long)]
    keep: bool,
    #[command(flatten)]
    identity: Identity,
    #[command(flatten)]
    caller: ActingAs,
}

impl Session {
    pub(in crate::cli) fn run(self, output: Output) -> Result<(), Failure> {
        block_on(async {
            let client = self.identity.client()?;
            let peers = match self.peers.0.as_slice() {
                // The session would learn the members too, but this tells a wrong name from an unreachable cluster.
                [peer] => self.peers.admin(&client).locate().await.map(|_| vec![peer.clone()])?,
                peers => peers.to_vec(),
            };
            let timeout = Duration::from_millis(self.timeout_ms);
            let (session, notices) = client::Session::connect(self.caller.client(client), peers, timeout).await?;
            let id = session.id();
            let text = format!("session {id} is open; type `help` for a list of commands");
            output.result(text, &json!({ "session": id.0 }));
            let kv = KvSession::new(session);
            Shell { kv, notices, output, failure: None, has_shown_notice: false }.run(self.keep).await
        })
    }
}

/// The interactive shell.
struct Shell {
    kv: KvSession,
    notices: Notices,
    output: Output,
    /// The first failure, which determines the exit code.
    failure: Option<Failure>,
    /// Whether a notice was printed since the last `wait`. If so, `wait` returns immediately, because a trigger can
    /// fire before the write that fires it is answered.
    has_shown_notice: bool,
}

impl Shell {
    async fn run(mut self, keep: bool) -> Result<(), Failure> {
        let mut lines = read_lines()?;
        loop {
            prompt(self.output);
            let line = tokio::select! {
                line = lines.recv() => line.transpose().unwrap_or_else(|failure| {
                    show_failure(failure, self.output, &mut self.failure);
                    None
                }),
                notice = self.notices.next() => match notice {
                    Some(notice) => {
                        self.show(&notice);
                        continue;
                    }
                    None => return self.done(),
                },
            };
            match line.as_deref().map(Line::parse) {
                None if keep => return self.done(),
                None | Some(Ok(Some(Line::Close))) => return self.close().await,
                Some(Ok(None)) => {}
                Some(Ok(Some(Line::Wait))) => {
                    if !self.has_shown_notice {
                        let Some(notice) = self.notices.next().await else { return self.done() };
                        self.show(&notice);
                    }
                    self.has_shown_notice = false;
                }
                Some(Ok(Some(line))) => self.run_line(line).await,
                Some(Err(error)) => show_failure(Failure::usage(error), self.output, &mut self.failure),
            }
        }
    }

    fn show(&mut self, notice: &Notice) {
        show_notice(notice, self.output, &mut self.failure);
        self.has_shown_notice = true;
    }

    fn done(self) -> Result<(), Failure> {
        self.failure.map_or(Ok(()), Err)
    }

    /// Closes the session. Notices about armed triggers are not printed.
    async fn close(self) -> Result<(), Failure> {
        self.kv.session().close().await?;
        self.output.result("the session was closed", &json!({ "ended": Ending::Closed.to_string() }));
        self.done()
    }

    /// Runs a line, and prints the notices that arrive in the meantime.
    async fn run_line(&mut self, line: Line) {
        let call = run_line(line, &self.kv, self.output);
        tokio::pin!(call);
        let result = loop {
            tokio::select! {
                biased;
                result = &mut call => break result,
                Some(notice) = self.notices.next() => {
                    show_notice(&notice, self.output, &mut self.failure);
                    self.has_shown_notice = true;
                }
            }
        };
        if let Err(failure) = result {
            show_failure(failure, self.output, &mut self.failure);
        }
    }
}

/// Prints a failure, and keeps it if it is the first one.
fn show_failure(mut failure: Failure, output: Output, first: &mut Option<Failure>) {
    failure.show(output);
    first.get_or_insert(failure);
}

fn show_notice(notice: &Notice, output: Output, first: &mut Option<Failure>) {
    match notice {
        Notice::Fired { trigger: TriggerId(trigger), reason } => output.result(
            format_args!("trigger {trigger} fired: {reason}"),
            &json!({ "trigger": trigger, "fired": reason.to_string() }),
        ),
        Notice::Suspended => {
            let text = "the cluster cannot be reached, and the session may have expired";
            output.result(text, &json!({ "suspended": true }));
        }
        Notice::Resumed => output.result("the session is alive", &json!({ "suspended": false })),
        Notice::Ended(ending) => {
            output.result(format_args!("the session {ending}"), &json!({ "ended": ending.to_string() }));
            show_failure(Failure::failed(format!("the session {ending}")), output, first);
        }
    }
}

async fn run_line(line: Line, kv: &KvSession, output: Output) -> Result<(), Failure> {
    let session = kv.session();
    match line {
        Line::Write { data, is_ephemeral } => {
            let written = if is_ephemeral { session.write_ephemeral(data).await } else { session.write(data).await };
            let written = written.map_err(Failure::of_command)?;
            output.reply(&written.reply, json!({ "index": written.index.0 }), false)?;
        }
        Line::Query(data) => output.reply(&session.query(data).await?, json!({}), false)?,
        Line::Watch(data) => {
            let watched = session.query_watch(data).await?;
            let (index, trigger) = (watched.index.0, watched.trigger.0);
            output.reply(&watched.reply, json!({ "index": index, "trigger": trigger }), false)?;
            output.say(format_args!("trigger {trigger} is armed as of index {index}"));
        }
        Line::Disarm(trigger) => {
            session.disarm(TriggerId(trigger)).await?;
            output.result("disarmed", &json!({ "disarmed": trigger }));
        }
        Line::Put { key, value, is_ephemeral } => {
            let index = if is_ephemeral { kv.put_ephemeral(key, value).await? } else { kv.put(key, value).await? };
            output.result(format_args!("written at index {index}"), &json!({ "index": index.0 }));
        }
        Line::Delete(key) => match kv.delete(key.clone()).await? {
            true => output.result("deleted", &json!({ "deleted": true })),
            false => return Err(absent(key.as_bytes())),
        },
        Line::Get(key) => match kv.get(key.clone()).await? {
            Some(entry) => output.result(value_of(&entry), &entry_as_json(&entry)),
            None => return Err(absent(key.as_bytes())),
        },
        Line::WatchGet(key) => {
            let watched = kv.watch(key).await?;
            let (index, trigger) = (watched.index.0, watched.trigger.0);
            let value = watched.entry.as_ref().map_or("(none)".into(), value_of);
            let json = watched.entry.as_ref().map(|entry| bytes_as_json(&entry.value));
            output.result(
                format_args!("{value}\ntrigger {trigger} is armed as of index {index}"),
                &json!({ "value": json, "index": index, "trigger": trigger }),
            );
        }
        Line::List { prefix, is_watched: false } => {
            show_page(&kv.page(&prefix, None, usize::MAX).await?, output);
        }
        Line::List { prefix, is_watched: true } => {
            let watched = kv.watch_prefix(&prefix, usize::MAX).await?;
            show_page(&watched.page, output);
            let (index, trigger) = (watched.index.0, watched.trigger.0);
            output.result(
                format_args!("trigger {trigger} is armed as of index {index}"),
                &json!({ "index": index, "trigger": trigger }),
            );
        }
        Line::Help => output.say(HELP),
        Line::Close | Line::Wait => {}
    }
    Ok(())
}

fn show_page(page: &KvPage, output: Output) {
    page.entries.iter().for_each(|entry| output.result(entry_as_line(entry), &entry_as_json(entry)));
    if page.more {
        output.result("there are more keys: give a longer prefix, or use `zraft kv list`", &json!({ "more": true }));
    }
}

fn value_of(entry: &KvEntry) -> std::borrow::Cow<'_, str> {
    String::from_utf8_lossy(&entry.value)
}

fn prompt(output: Output) {
    if !output.is_json() && std::io::stdin().is_terminal() {
        let mut out = std::io::stdout().lock();
        // The prompt is optional, so errors are ignored.
        let _ = out.write_all(b"> ").and_then(|()| out.flush());
    }
}

/// Reads standard input on a thread of its own. The thread ends with the process, because a read cannot be interrupted.
fn read_lines() -> Result<mpsc::Receiver<Result<String, Failure>>, Failure> {
    let (sender, lines) = mpsc::channel(MAX_QUEUED_LINES);
    let read = move || {
        while let Some(line) = next_line(&mut std::io::stdin().lock()).transpose() {
            let has_failed = line.is_err();
            if sender.blocking_send(line).is_err() || has_failed {
                return;
            }
        }
    };
    let spawned = std::thread::Builder::new().name("zraft-stdin".to_owned()).spawn(read);
    spawned.map_err(|error| Failure::failed(format!("the system refused a thread: {error}")))?;
    Ok(lines)
}
