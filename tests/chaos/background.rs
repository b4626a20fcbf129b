//! Tasks of the harness that run alongside the faults.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use tokio::task::JoinHandle;
use tokio::time::timeout;

/// How long a task has to return. One that waits for a broken cluster never does.
const MAX_STOP: Duration = Duration::from_secs(60);

/// A task that runs until [`Background::finish`].
pub struct Background<T> {
    stop: Stop,
    task: JoinHandle<T>,
}

/// Tells a task when to return.
#[derive(Clone, Default)]
pub struct Stop(Rc<Cell<bool>>);

impl<T: 'static> Background<T> {
    pub fn start<F: Future<Output = T> + 'static>(task: impl FnOnce(Stop) -> F) -> Self {
        let stop = Stop::default();
        Self { task: tokio::task::spawn_local(task(stop.clone())), stop }
    }

    /// Stops the task and returns its result.
    pub async fn finish(self) -> Result<T, String> {
        self.stop.0.set(true);
        let ended = timeout(MAX_STOP, self.task).await.map_err(|_| "a task of the harness does not finish")?;
        ended.map_err(|error| format!("the harness has failed: {error}"))
    }
}

impl Stop {
    pub fn is_due(&self) -> bool {
        self.0.get()
    }
}
