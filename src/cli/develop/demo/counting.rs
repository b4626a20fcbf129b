//! A counter shows that a session's writes run exactly once, even if the leader is stopped halfway.

use std::time::Instant;

use bytes::Bytes;

use super::sessions::{SESSION_TIMEOUT, expect};
use super::{DemoRun, MAX_WAIT, in_ms};
use crate::bundled;
use crate::cli::common::output::Failure;
use crate::client::{Client, NewCluster, Session, SessionOptions};
use crate::types::PeerId;

const WRITES: usize = 1000;
const COUNTER: &str = "counter";

impl DemoRun {
    /// Counts to 1,000 with the writes of a session, and stops the leader's node halfway. Returns the sum.
    pub(super) async fn count(&mut self, client: &Client) -> Result<usize, Failure> {
        let peers = self.local.peers_named(COUNTER);
        let component = Bytes::from_static(bundled::COUNTER);
        client.create(NewCluster::new(peers.clone(), component)).await?;
        let options = SessionOptions { request_timeout: MAX_WAIT, ..SessionOptions::default() };
        let (session, _notices) =
            Session::connect_with(client.clone(), peers.clone(), SESSION_TIMEOUT, options).await?;

        let started = Instant::now();
        let mut pending = Vec::with_capacity(WRITES);
        let mut stopped = 0;
        for number in 0..WRITES {
            pending.push(session.submit("1").await?);
            if number == WRITES / 2 {
                stopped = self.number_of(&leader(client, &peers).await?);
                self.local.stop_node(stopped).await?;
            }
        }
        for (number, written) in pending.into_iter().enumerate() {
            let sum = written.await?.reply;
            expect(sum == (number + 1).to_string(), "a write of a session ran twice, or out of order")?;
        }
        let sum = session.query("null").await?;
        expect(sum == WRITES.to_string(), "the counter has not counted every write once")?;
        self.step(format_args!(
            "A second cluster runs a counter. A session added 1 to it {WRITES} times, and the leader was stopped \
             halfway. The sum is {WRITES}: each write ran exactly once, in order ({}).",
            in_ms(started.elapsed())
        ));
        session.close().await?;
        self.local.start_node(stopped)?;
        Ok(WRITES)
    }
}

async fn leader(client: &Client, peers: &[PeerId]) -> Result<PeerId, Failure> {
    Ok(client.get_conf(&peers[0], MAX_WAIT).await?.leader)
}
