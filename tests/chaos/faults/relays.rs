//! Leaves the clients one reserve node to reach, and checks the writes that it relays while its links and nodes fail.

use std::cell::Cell;
use std::time::Duration;

use futures_util::future::join_all;
use rand::RngExt as _;
use tokio::time::sleep;
use zraft::client::kv_api::KvExpected;
use zraft::client::{CompareAndSet, Kv, KvError};
use zraft_test_support::chaos::rules::Effect;

use super::network::{both_ways, one_way};
use super::{AppliedFault, FaultContext, FaultResult};
use crate::admin::until_some;
use crate::work::outcome::WriteError as _;

const CLUSTER: &str = "kv";
const WRITERS: usize = 4;
const PACE: Duration = Duration::from_millis(20);
/// How long the relay works before each failure.
const CALM: Duration = Duration::from_secs(2);

/// A key that was written once, and what its client was told.
type Write = (String, Result<CompareAndSet, KvError>);

impl FaultContext<'_> {
    pub(super) async fn relay(mut self) -> FaultResult {
        let world = self.world;
        let (relay, tag) = (self.random.random_range(world.nodes.reserves()), self.random.random::<u32>());
        let Some((leader, _)) = world.admin.leader(CLUSTER).await else { return Ok(None) };

        let others: Vec<_> = world.nodes.all().filter(|node| *node != relay).collect();
        let only_relay = self.begin(Effect::Cut, both_ways(&[world.network.rules().clients()], &others));
        let (kv, is_over) = (Kv::new(world.stranger(CLUSTER, relay)?), Cell::new(false));
        let writers = (0..WRITERS).map(|writer| write(&kv, format!("relayed/{tag}/{writer}"), &is_over));
        let failing = async {
            let failed = self.fail_around(relay, leader).await;
            is_over.set(true);
            failed
        };
        let (writes, failed) = tokio::join!(join_all(writers), failing);
        drop(only_relay);
        failed?;

        for node in [leader, relay] {
            world.admin.until_answers(node).await?;
        }
        AppliedFault::on(relay, self.check_relayed(writes.into_iter().flatten().collect()).await?)
    }

    /// Drops the answers to the relay, kills the leader, and kills the relay.
    async fn fail_around(&self, relay: usize, leader: usize) -> Result<(), String> {
        sleep(CALM).await;
        let unanswered = self.begin(Effect::Cut, one_way(&self.nodes(), &[relay]));
        sleep(self.duration).await;
        drop(unanswered);

        for node in [leader, relay] {
            sleep(CALM).await;
            self.world.nodes.kill(node)?;
            self.world.nodes.start(node)?;
        }
        sleep(CALM).await;
        Ok(())
    }

    /// Compares what the clients were told with the state. Returns the proof.
    async fn check_relayed(&self, writes: Vec<Write>) -> Result<String, String> {
        let kv = Kv::new(self.world.admin.session(CLUSTER));
        let (mut applied, mut refused, mut unknown) = (0, 0, 0);
        for (key, told) in writes {
            let exists = until_some("kv answers", async || kv.get(key.as_str()).await.ok()).await?.is_some();
            match told {
                Ok(CompareAndSet::Done(_)) if exists => applied += 1,
                Ok(CompareAndSet::Done(_)) => return Err(format!("the relayed write of {key} is lost")),
                Ok(CompareAndSet::Conflict(_)) => return Err(format!("the relayed write of {key} ran twice")),
                Err(error) if !error.is_definite() => unknown += 1,
                Err(error) if exists => return Err(format!("{key} was written, but its client was told: {error}")),
                Err(_) => refused += 1,
            }
        }
        let proof = format!("{applied} relayed writes were applied, {refused} were refused, {unknown} were unknown");
        Ok(if applied > 0 && unknown > 0 { proof } else { String::new() })
    }
}

/// Creates one key after another, so that a write that runs twice finds its own key.
async fn write(kv: &Kv, prefix: String, is_over: &Cell<bool>) -> Vec<Write> {
    let mut writes = Vec::new();
    while !is_over.get() {
        let key = format!("{prefix}/{}", writes.len());
        let told = kv.compare_and_set(key.as_str(), KvExpected::Absent, Some(Vec::new())).await;
        writes.push((key, told));
        sleep(PACE).await;
    }
    writes
}
