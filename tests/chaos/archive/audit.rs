//! Checks the archives at the end of a run: they are complete and intact, and restore the states that the peers had.

use std::collections::BTreeSet;
use std::time::Instant;

use rand::SeedableRng as _;
use rand::seq::SliceRandom as _;
use rand_chacha::ChaCha8Rng;

use super::commands::{self, Listing};
use super::samples::{Sample, Samples};
use crate::admin::until_some;
use crate::nodes::Nodes;
use crate::poison;
use crate::world::World;

/// The number of samples that are restored.
const MOMENTS: usize = 50;
/// The log message of a leader that no longer has the entries that its archive needs next.
const GAP_LOG_LINE: &str = "the archive has a gap";
/// A gap needs a coincidence of faults. An archive can have one, and one more for this many faults.
const FAULTS_PER_GAP: usize = 10;
/// The maximum share of all samples that cannot be restored.
const MAX_UNCOVERED_PERCENT: usize = 10;

/// The result of the checks.
pub struct Audit {
    /// What was checked, in one line.
    pub summary: String,
    pub failures: Vec<String>,
}

/// Checks all archives. `skipped` has the skipped entries of the [`poison`] cluster, and `faults` is the number of
/// faults in the run. Fails if the archives do not catch up or cannot be listed.
pub async fn audit(
    world: &World,
    samples: &Samples,
    skipped: &BTreeSet<u64>,
    faults: usize,
    seed: u64,
) -> Result<Audit, String> {
    let (nodes, begin) = (&world.nodes, Instant::now());
    let archives = complete_archives(world).await?;
    let logs = nodes.all().map(|node| nodes.log(node)).collect::<Result<String, _>>()?;
    let mut failures = Vec::new();
    for archive in &archives {
        let results = [commands::verify(nodes, archive), check_windows(archive, &logs, faults)];
        failures.extend(results.into_iter().filter_map(Result::err).map(|why| about(archive, &why)));
    }

    let covered: Vec<_> = archives.iter().map(|archive| (archive, covered(archive, samples))).collect();
    let total: usize = samples.values().map(BTreeSet::len).sum();
    let uncovered = total - covered.iter().map(|(_, samples)| samples.len()).sum::<usize>();
    if uncovered * 100 > total * MAX_UNCOVERED_PERCENT {
        failures.push(format!("the archives lack {uncovered} of {total} sampled entries"));
    }

    let moments = choose(covered, seed);
    if moments.len() < MOMENTS {
        failures.push(format!("the archives have only {} sampled entries", moments.len()));
    }
    let compare = |(archive, sample): &(&Listing, &Sample)| compare(nodes, archive, sample).err();
    let differences: Vec<_> = moments.iter().filter_map(compare).collect();
    let equal = moments.len() - differences.len();
    failures.extend(differences);
    let verdicts =
        skipped.iter().filter(|entry| moments.iter().any(|moment| follows_skipped(*moment, **entry))).count();
    if verdicts == 0 {
        failures.push("no restored moment follows a skipped entry".to_owned());
    }

    let gaps: usize = archives.iter().map(|archive| archive.windows.len() - 1).sum();
    let (percent, seconds) = (100.0 * uncovered as f64 / total.max(1) as f64, begin.elapsed().as_secs_f32());
    let summary = format!(
        "{equal} of {} restored moments equal the live ones, after {verdicts} verdicts; {gaps} gaps; {uncovered} of \
         {total} samples ({percent:.1}%) are in no window; checked in {seconds:.0} s",
        moments.len()
    );
    Ok(Audit { summary, failures })
}

/// Waits for the archive of each cluster, and checks that its last window reaches the cluster's last entry.
async fn complete_archives(world: &World) -> Result<Vec<Listing>, String> {
    let mut ends = Vec::new();
    for cluster in &world.clusters {
        let (admin, name) = (&world.admin, &cluster.name);
        let leader = async || admin.peer(name, admin.leader(name).await?.0).await;
        ends.push((name, until_some(&format!("cluster {name} has a leader"), leader).await?.applied.0));
        commands::wait(world, name).await?;
    }
    let archives = commands::list(&world.nodes)?;
    for (name, end) in ends {
        let archive = archives.iter().find(|archive| archive.peer == *name).ok_or(format!("{name} has no archive"))?;
        if archive.windows.last().is_none_or(|window| window.last < end) {
            return Err(about(archive, &format!("it does not reach entry {end}: {:?}", archive.windows)));
        }
    }
    Ok(archives)
}

/// Checks that an archive has one timeline, and only a few gaps, each of which a leader has explained in `logs`.
fn check_windows(archive: &Listing, logs: &str, faults: usize) -> Result<(), String> {
    let peer = format!("peer={}@", archive.peer);
    let explained = logs.lines().filter(|line| line.contains(GAP_LOG_LINE) && line.contains(&peer)).count();
    let (windows, gaps) = (&archive.windows, archive.windows.len() - 1);
    if windows.iter().any(|window| window.timeline != 1) {
        Err(format!("it has a second timeline without a forced recovery: {windows:?}"))
    } else if gaps > explained {
        Err(format!("it has {gaps} gaps, but leaders reported {explained}: {windows:?}"))
    } else if gaps > 1 + faults / FAULTS_PER_GAP {
        Err(format!("it has {gaps} gaps after only {faults} faults: {windows:?}"))
    } else {
        Ok(())
    }
}

/// Returns the samples that an archive claims to have.
fn covered<'a>(archive: &Listing, samples: &'a Samples) -> Vec<&'a Sample> {
    let of_cluster = samples.get(&archive.peer).into_iter().flatten();
    of_cluster.filter(|sample| archive.window_of(sample.index).is_some()).collect()
}

/// Chooses up to [`MOMENTS`] random samples, from each archive in turn.
fn choose<'a>(mut covered: Vec<(&'a Listing, Vec<&'a Sample>)>, seed: u64) -> Vec<(&'a Listing, &'a Sample)> {
    let mut random = ChaCha8Rng::seed_from_u64(seed);
    // The listing is in the order of the cluster IDs, which differ between runs.
    covered.sort_by_key(|(archive, _)| &archive.peer);
    covered.iter_mut().for_each(|(_, samples)| samples.shuffle(&mut random));
    let round = |place| covered.iter().filter_map(move |(archive, samples)| Some((*archive, *samples.get(place)?)));
    (0..MOMENTS).flat_map(|place: usize| round(place)).take(MOMENTS).collect()
}

fn compare(nodes: &Nodes, archive: &Listing, live: &Sample) -> Result<(), String> {
    let restored = commands::restore(nodes, archive, live.index).map_err(|why| about(archive, &why))?;
    if restored == *live {
        return Ok(());
    }
    let Sample { index, chain } = restored;
    let difference =
        format!("entry {index} is restored with chain {chain}, but a peer had {} at entry {}", live.chain, live.index);
    Err(about(archive, &difference))
}

/// Returns whether a moment lies after a skipped entry of the [`poison`] cluster, in the same window.
fn follows_skipped((archive, sample): (&Listing, &Sample), skipped: u64) -> bool {
    let is_between = |first| first < skipped && skipped <= sample.index;
    archive.peer == poison::CLUSTER && archive.window_of(sample.index).is_some_and(|window| is_between(window.first))
}

fn about(archive: &Listing, failure: &str) -> String {
    format!("the archive of {}: {failure}", archive.peer)
}
