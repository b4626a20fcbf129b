//! Runs the workloads on a dedicated thread, so that blocking in the harness does not delay clients.

use tokio::sync::oneshot;
use zraft_test_support::chaos::history::{History, Recorder};

use crate::work::{ClusterInfo, Target, Workloads};

/// Clients that run until [`Clients::finish`].
pub struct Clients {
    clusters: Vec<ClusterInfo>,
    stop: oneshot::Sender<()>,
    history: oneshot::Receiver<History>,
}

impl Clients {
    /// Creates the clusters and starts the clients.
    pub async fn start(target: Target, seed: u64, recorder: Recorder) -> Result<Self, String> {
        let ((stop, stopped), (send_history, history), (started, has_started)) =
            (oneshot::channel(), oneshot::channel(), oneshot::channel());
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(|error| format!("cannot make a runtime: {error}"))?;
        let run = async move {
            let workloads = Workloads::start(target, seed, recorder).await;
            // A send fails only if the harness has aborted the run.
            match workloads {
                Ok(workloads) => {
                    let _ = started.send(Ok(workloads.clusters()));
                    let _ = stopped.await;
                    let _ = send_history.send(workloads.finish().await);
                }
                Err(error) => drop(started.send(Err(error))),
            }
        };
        let thread = std::thread::Builder::new().name("clients".to_owned()).spawn(move || runtime.block_on(run));
        thread.map_err(|error| format!("cannot start the clients: {error}"))?;
        let clusters = has_started.await.map_err(|_| "the clients have panicked")??;
        Ok(Self { clusters, stop, history })
    }

    /// Returns the clusters that the clients use.
    pub fn clusters(&self) -> &[ClusterInfo] {
        &self.clusters
    }

    /// Stops the clients and returns the recorded history.
    pub async fn finish(self) -> Result<History, String> {
        // This fails only if the thread has panicked, which the next line reports.
        let _ = self.stop.send(());
        self.history.await.map_err(|_| "the clients have panicked".to_owned())
    }
}
