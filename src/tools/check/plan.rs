//! The parameters of a check, and the history that follows from them.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use rand::SeedableRng;
use rand_chacha::ChaCha12Rng;

use super::calls::Calls;
use super::error::CheckError;
use super::history::{Deadlines, History};
use super::report::RandomMessages;
use super::samples::{self, Step};
use crate::settings::Settings;
use crate::util::text_file;
use crate::wasm::WasmComponent;

/// The parameters of a check.
pub(crate) struct Plan {
    /// The configuration string for a backend.
    pub(crate) config: Bytes,
    pub(crate) settings: Settings,
    pub(crate) samples: Option<Vec<Step>>,
    pub(crate) earlier: Option<Earlier>,
    /// The number of random steps.
    pub(crate) steps: usize,
    pub(crate) seed: u64,
}

/// A component whose state the checked one has to take over.
pub(crate) struct Earlier {
    pub(crate) component: Bytes,
    /// An encoded [`UpgradeArgument`](crate::description::UpgradeArgument).
    pub(crate) migration: Option<Bytes>,
}

/// Reads the steps in a file of samples. There is at least one.
pub(crate) fn read_samples(path: &Path) -> Result<Vec<Step>, CheckError> {
    let invalid = |error: String| CheckError::Plan(format!("cannot read the samples in {}: {error}", path.display()));
    let bytes = std::fs::read(path).map_err(|error| invalid(error.to_string()))?;
    let text = text_file::decode(&bytes).map_err(|reason| invalid(reason.to_owned()))?;
    match samples::parse(&text) {
        Ok(steps) if steps.is_empty() => Err(invalid("it has no step".to_owned())),
        steps => steps.map_err(invalid),
    }
}

impl Plan {
    /// Whether the samples include queries.
    fn has_sample_queries(&self) -> bool {
        self.samples.iter().flatten().any(Step::is_query)
    }

    pub(super) fn random_messages(&self) -> RandomMessages {
        match (&self.samples, self.has_sample_queries()) {
            (None, _) => RandomMessages::All,
            (Some(_), false) => RandomMessages::Queries,
            (Some(_), true) => RandomMessages::Nothing,
        }
    }

    /// The history for a component. It leaves out the samples that fit only `other`, its counterpart in an upgrade.
    pub(super) fn history(
        &self,
        component: &WasmComponent,
        other: Option<&WasmComponent>,
        deadlines: Deadlines<'_>,
    ) -> Result<History, CheckError> {
        let calls = calls_of(component);
        let mut rng = ChaCha12Rng::seed_from_u64(self.seed);
        let random_steps = |rng: &mut ChaCha12Rng| match &calls {
            Some(calls) => calls.random_steps(self.steps, rng),
            None => samples::random_steps(self.steps, rng),
        };
        let Some(samples) = &self.samples else {
            return Ok(History::of(Vec::new(), random_steps(&mut rng), calls, deadlines));
        };

        let other = other.and_then(calls_of);
        let fits_other = |step: &Step| other.as_ref().is_some_and(|other| other.encode(step.clone()).is_ok());
        let encode = |step: &Step| match calls.as_ref().map(|calls| calls.encode(step.clone())) {
            None => Some(Ok(step.clone())),
            Some(Err(_)) if fits_other(step) => None,
            encoded => encoded,
        };
        let samples: Vec<Step> =
            samples.iter().filter_map(encode).collect::<Result<_, _>>().map_err(CheckError::Plan)?;
        let drawn = samples::draw(&samples, self.steps, &mut rng);

        // Queries are needed to test that they change nothing.
        let random = if self.has_sample_queries() { Vec::new() } else { random_steps(&mut rng) };
        let mut queries = random.into_iter().filter(Step::is_query);
        let [ordered, drawn] = [samples, drawn]
            .map(|steps| steps.into_iter().flat_map(|step| [Some(step), queries.next()]).flatten().collect());
        Ok(History::of(ordered, drawn, calls, deadlines))
    }
}

fn calls_of(component: &WasmComponent) -> Option<Calls> {
    match component {
        WasmComponent::Backend(_) => None,
        WasmComponent::Service(service) => Some(Calls(Arc::clone(service.interface()))),
    }
}
