//! `zraft upgrade --match`: upgrades one cluster, then a tenth, then the rest, and stops at the first failure.
//!
//! Nothing is stored. The components that the clusters run are the progress, so the command is simply run again.

use std::collections::BTreeSet;
use std::time::Duration;

use serde_json::json;

use crate::cli::common::output::{Failure, Output};
use crate::cli::common::selection::{OnFailure, Selected, Selection, Tally, for_each, listed};
use crate::client::Client;
use crate::types::Digest;

/// The second wave has this share of the clusters.
const SECOND_WAVE_DIVISOR: usize = 10;

/// How long an upgraded cluster may take to serve.
const SERVING_TIMEOUT: Duration = Duration::from_secs(30);

pub(super) struct Waves<'a> {
    pub(super) client: &'a Client,
    pub(super) selection: &'a Selection,
    pub(super) component: Digest,
    /// How long the clusters of a wave run before they are checked. `None` for a dry run.
    pub(super) pause: Option<Duration>,
}

impl Waves<'_> {
    /// `check` must fail if `upgrade` would be refused.
    pub(super) async fn run(
        &self,
        check: impl AsyncFn(&Selected) -> Result<(), Failure>,
        upgrade: impl AsyncFn(&Selected) -> Result<(), Failure>,
        output: Output,
    ) -> Result<(), Failure> {
        let all = self.selection.find(self.client, output).await?;
        let outdated: Vec<_> = all.iter().filter(|cluster| cluster.component != Some(self.component)).collect();
        let summary =
            json!({ "backend": self.component.to_string(), "matched": all.len(), "outdated": outdated.len() });
        output.result(format_args!("{} of {} clusters run another component", outdated.len(), all.len()), &summary);

        let Tally { failed, .. } = for_each(outdated.iter().copied(), OnFailure::Continue, check).await;
        if !failed.is_empty() {
            return Err(Failure::failed(format!("{} cannot be upgraded, so no cluster was", listed(&failed))));
        }
        let Some(pause) = self.pause else { return Ok(()) };

        let mut tally = Tally::default();
        tally.done = all.len() - outdated.len();
        let waves = split(&outdated);
        for (number, wave) in waves.iter().enumerate() {
            output.say(format_args!("wave {} of {}: {} clusters", number + 1, waves.len(), wave.len()));
            let Tally { done, failed, .. } = self.run_wave(wave, &upgrade, pause).await;
            (tally.done, tally.failed) = (tally.done + done, failed);
            if !tally.failed.is_empty() {
                let stopped = tally.report(all.len(), output);
                return stopped
                    .map_err(|it| it.with_advice("nothing was rolled back; remove the cause, and run this again"));
            }
        }

        tally.report(all.len(), output)?;
        self.check_for_newcomers(output).await
    }

    /// Upgrades some clusters, and checks after the pause that they serve, and that no function has begun to crash.
    async fn run_wave(
        &self,
        wave: &[&Selected],
        upgrade: impl AsyncFn(&Selected) -> Result<(), Failure>,
        pause: Duration,
    ) -> Tally {
        let before = std::cell::RefCell::new(BTreeSet::new());
        let upgrade = async |cluster: &Selected| {
            let crashing = self.crashing(cluster).await?;
            before.borrow_mut().extend(crashing.into_iter().map(|function| (cluster.name.clone(), function)));
            upgrade(cluster).await
        };
        let upgraded = for_each(wave.iter().copied(), OnFailure::Stop, upgrade).await;
        if !upgraded.failed.is_empty() {
            return upgraded;
        }

        tokio::time::sleep(pause).await;
        let check = async |cluster: &Selected| {
            let mut crashing = self.crashing(cluster).await?;
            crashing.retain(|function| !before.borrow().contains(&(cluster.name.clone(), function.clone())));
            match crashing.first() {
                None => Ok(()),
                Some(function) => {
                    Err(Failure::failed(format!("{function} crashes since the upgrade: see `zraft logs`")))
                }
            }
        };
        for_each(wave.iter().copied(), OnFailure::Continue, check).await
    }

    /// The functions that have crashed lately on the leader. Fails if the cluster does not serve.
    async fn crashing(&self, cluster: &Selected) -> Result<BTreeSet<String>, Failure> {
        let leader = cluster.peers.admin(self.client).serving_leader(SERVING_TIMEOUT).await?;
        Ok(self.client.report(leader.node()).await?.failing.remove(leader.name()).unwrap_or_default())
    }

    async fn check_for_newcomers(&self, output: Output) -> Result<(), Failure> {
        let all = self.selection.find(self.client, output).await?;
        let outdated = all.into_iter().filter(|cluster| cluster.component != Some(self.component));
        let names: Vec<_> = outdated.map(|cluster| cluster.name).collect();
        if names.is_empty() {
            return Ok(());
        }
        Err(Failure::unfinished(format!("{} got another component meanwhile: run this again", listed(&names))))
    }
}

fn split<T>(clusters: &[T]) -> Vec<&[T]> {
    let (first, rest) = clusters.split_at(clusters.len().min(1));
    let (second, third) = rest.split_at(rest.len().div_ceil(SECOND_WAVE_DIVISOR));
    [first, second, third].into_iter().filter(|wave| !wave.is_empty()).collect()
}

#[cfg(test)]
mod tests {
    #[test]
    fn waves_grow() {
        let sizes = |count| Vec::from_iter(super::split(&vec![(); count]).into_iter().map(<[()]>::len));
        assert_eq!([0, 1, 2, 100].map(sizes), [vec![], vec![1], vec![1, 1], vec![1, 10, 89]]);
    }
}
