//! Takes and drops images of a node's machine at random. The oracle checks the machines that are rebuilt from them like
//! any other.

use rand::RngExt;
use zraft::machine::{Image, Run};
use zraft::replica::Job;

use super::node::Node;

impl Node {
    /// Runs before each job.
    pub fn vary_image(&mut self) {
        if self.runner.machine().is_some() && self.rng.random_bool(0.15) {
            self.runner.renew_image();
            self.events.push(if self.runner.image().is_some() { "image: taken" } else { "image: declined" });
        } else if self.runner.image().is_some() && self.rng.random_bool(0.03) {
            self.runner.drop_image();
            self.events.push("image: dropped");
        }

        let event = self.runner.image().and_then(|image| self.image_event(image));
        self.events.extend(event);
    }

    /// Applies a run and undoes it, which must leave no trace. Verdicts cause too few rewinds to meet many images.
    pub fn apply_and_rewind(&mut self, run: &Run) {
        let takes_image = self.rng.random();
        let (runner, mut files) = self.runner_and_files();
        let (index, chain) = runner.at();
        runner.apply(run, &mut files).expect("a correct machine is never lost");
        if takes_image {
            runner.renew_image();
        }

        let is_too_new = runner.image().map(|image| image.index() > index);
        runner.rewind((index, chain), &mut files).expect("what was applied can be applied again");
        if let Some(is_too_new) = is_too_new {
            self.events.push(if is_too_new { "image: too new for a rewind" } else { "image: loaded for a rewind" });
        }
    }

    /// Counts the rebuild after a crash.
    pub fn count_rebuild(&mut self) {
        let Some(image) = self.runner.image() else { return self.events.push("image: none at a crash") };
        self.events.push("image: loaded after a crash");

        let replayed = image.index().next()..=self.applied();
        if self.replica.raft().upgrades().iter().any(|(index, _)| replayed.contains(index)) {
            self.events.push("image: an upgrade is replayed on it");
        }
    }

    /// Returns what the next job means for the image.
    fn image_event(&self, image: &Image) -> Option<&'static str> {
        Some(match self.jobs.front()? {
            Job::Restore(_) if self.is_machine_diverged => "image: replaced after a quarantine",
            Job::Restore(_) => "image: replaced by a restore",
            Job::Snapshot(meta) if image.index() < meta.position.index => "image: older than a snapshot",
            _ => return None,
        })
    }
}
