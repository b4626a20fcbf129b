//! A session keeps its ephemeral data and its triggers when the leader is stopped.

use std::time::{Duration, Instant};

use tokio::time::timeout;

use super::{DemoRun, MAX_WAIT, in_ms};
use crate::cli::common::output::Failure;
use crate::client::{Client, Kv, KvSession, Notice, Notices, Session, SessionOptions};

/// The session timeout: longer than an election.
pub(super) const SESSION_TIMEOUT: Duration = Duration::from_secs(10);
const WATCHED: &str = "watched";
const LOCK: &str = "lock";

impl DemoRun {
    /// Holds a lock and a trigger in a session while the leader is stopped.
    pub(super) async fn use_a_session(&mut self, client: &Client, kv: &Kv) -> Result<(), Failure> {
        let (session, mut notices) = self.open(client).await?;
        session.put_ephemeral(LOCK, "held by a session").await?;
        let watched = session.watch(WATCHED).await?;
        self.step("A session was opened. It holds an ephemeral key and watches another key.");

        let stopped = self.leader(kv).await?;
        self.local.stop_node(stopped).await?;
        session.put(WATCHED, "changed").await?;
        let held = session.get(LOCK).await?.is_some();
        expect(held, "the ephemeral key was removed when the connection was lost")?;
        let notice = next(&mut notices).await?;
        let has_fired = matches!(notice, Notice::Fired { trigger, .. } if trigger == watched.trigger);
        expect(has_fired, "the trigger did not fire")?;
        self.step("The leader was stopped. The ephemeral key is still there, and the next write fired the trigger.");

        let started = Instant::now();
        session.session().close().await?;
        expect(kv.get(LOCK).await?.is_none(), "the ephemeral key is still there after its session was closed")?;
        expect(matches!(next(&mut notices).await?, Notice::Ended(_)), "the trigger fired twice")?;
        self.step(format_args!(
            "The session was closed, which removed its ephemeral key ({}).",
            in_ms(started.elapsed())
        ));
        Ok(self.local.start_node(stopped)?)
    }

    async fn open(&self, client: &Client) -> Result<(KvSession, Notices), Failure> {
        let options = SessionOptions { request_timeout: MAX_WAIT, ..SessionOptions::default() };
        let (session, notices) =
            Session::connect_with(client.clone(), self.local.peers(), SESSION_TIMEOUT, options).await?;
        Ok((KvSession::new(session), notices))
    }
}

async fn next(notices: &mut Notices) -> Result<Notice, Failure> {
    let notice = timeout(MAX_WAIT, notices.next()).await.ok().flatten();
    notice.ok_or_else(|| Failure::failed("the session sent no notice in time"))
}

pub(super) fn expect(condition: bool, failure: &str) -> Result<(), Failure> {
    if condition { Ok(()) } else { Err(Failure::failed(failure)) }
}
