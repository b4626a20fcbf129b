//! `zraft create --from`: creates a cluster from a backup, or from a copy of a snapshot.

use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};

use crate::cli::common::component_file::read_component;
use crate::cli::common::connect::{Identity, Peers};
use crate::cli::common::output::{Failure, complain};
use crate::cli::common::progress::{self, Progress, amount};
use crate::cli::common::runtime::block_on;
use crate::cli::operate::backup::archived::ArchivedSnapshot;
use crate::cli::operate::backup::contents::Contents;
use crate::cli::operate::backup::files::{CHUNKS_AHEAD, Input};
use crate::cli::operate::backup::reset_time::warn_if_ahead;
use crate::cli::operate::create::existing::status_of;
use crate::cli::operate::hand_over::report_new_seed;
use crate::cli::operate::members;
use crate::cli::operate::namesakes::warn_of_namesakes;
use crate::cli::operate::outbound::pause::{makes_requests, warn_if_paused};
use crate::cli::operate::settings::{change_after_creation, warn_of_moot_retention};
use crate::client::BackupUpload;
use crate::client::{Client, Created};
use crate::protocol::PeerStatus;
use crate::protocol::hand_over::RestoreReport;
use crate::settings::Setting;
use crate::store::BackupError;
use crate::tools::project::is_service;
use crate::types::{Digest, PeerId};
use crate::util::task;
use crate::wasm::Kind;

/// A cluster to be created from a file.
pub(in crate::cli) struct Restore {
    pub(in crate::cli) peers: Vec<PeerId>,
    pub(in crate::cli) from: PathBuf,
    /// The component of a copied snapshot.
    pub(in crate::cli) backend: Option<PathBuf>,
    /// The settings that override those of the backup.
    pub(in crate::cli) changes: Vec<Setting>,
    pub(in crate::cli) identity: Identity,
    /// Whether a backend keeps its instance, although the cluster gets a new seed.
    pub(in crate::cli) keeps_instance: bool,
}

impl Restore {
    pub(in crate::cli) fn run(self) -> Result<Created, Failure> {
        let saved = Saved::open(&self.from, self.backend.as_deref())?;
        block_on(async {
            let client = self.identity.connect().await?;
            let first = self.peers[0].clone();
            let mut changes = self.changes.clone();
            let mut late_changes = Vec::new();
            if client.lacks_restore_with_settings(&first).await {
                complain(format_args!(
                    "warning: {} runs an older version of zraft: unless you give --at, the new cluster repeats indexes, \
                     and runs overdue timers before any flag takes effect",
                    first.node()
                ));
                late_changes = std::mem::take(&mut changes);
            }

            let begun = client.restore_with_options(self.peers.clone(), &changes, self.keeps_instance).await?;
            let (RestoreReport { cluster, hand_over }, original) = upload(begun, saved).await?;
            report_new_seed(first.name(), &hand_over);
            let waiting = async || members::state_transfers(&client, &first, "the cluster elects a leader").await;
            let leader = progress::during(serving_leader(&client, &first), waiting).await;
            change_after_creation(&client, &first, &late_changes).await?;
            warn_of_namesakes(&client, &self.peers).await;
            let peers = Peers(self.peers.clone());
            if leader.is_ok() {
                warn_of_moot_retention(&client, &peers, &self.changes).await;
                warn_if_paused(&client, &peers).await;
            }

            // Without a leader, nobody can say whether it makes requests.
            let original = original.as_ref().map(PeerId::name);
            if original != Some(first.name()) && (leader.is_err() || makes_requests(&client, &peers).await) {
                warn_of_changed_keys(original);
            }
            let unserved = |reason| {
                Failure::unfinished(format!(
                    "cluster {cluster} was created, but does not serve: {reason}; see `zraft status {first}`"
                ))
            };
            Ok(Created { cluster, leader: Some(leader.map_err(unserved)?) })
        })
    }
}

pub(in crate::cli) fn is_snapshot_copy(path: &Path) -> Result<bool, Failure> {
    Ok(ArchivedSnapshot::open(path)?.is_some())
}

/// Reads a build that is to take over the state of a backup or an archive.
pub(in crate::cli) fn read_corrected(path: &Path) -> Result<Bytes, Failure> {
    let build = read_component(path)?;
    if Kind::of(&build).is_err() || is_service(&build) {
        return Err(Failure::usage(format!(
            "{} is no backend, so it cannot take over a restored state: leave it out, since a backup has its component",
            path.display()
        )));
    }
    Ok(build)
}

fn warn_of_changed_keys(original: Option<&str>) {
    let name = original.map_or_else(|| "the original's name".to_owned(), |name| format!("the name '{name}'"));
    complain(format_args!(
        "warning: if an endpoint scopes idempotency keys by the cluster's name, another name changes the keys that a \
         service chooses, even those of pending requests, and the provider would act twice: a cluster that replaces the \
         original must be restored under {name} before sending resumes"
    ));
}

/// The source from which a cluster is restored.
enum Saved {
    Backup(Input),
    Snapshot(Box<ArchivedSnapshot>, Bytes),
}

impl Saved {
    fn open(path: &Path, backend: Option<&Path>) -> Result<Self, Failure> {
        let Some(archived) = ArchivedSnapshot::open(path)? else {
            return Ok(Self::Backup(Input::open(path)?));
        };
        let wanted = archived.header.component;
        let Some(backend) = backend else {
            return Err(Failure::usage(format!(
                "{} is a copy of a snapshot, which has no component: name it with --backend or --service; it is the file \
                 components/{wanted}.wasm in the log_dir of a node that ran the cluster",
                path.display()
            )));
        };
        let component = read_component(backend)?;
        match Digest::of(&component) {
            found if found == wanted => Ok(Self::Snapshot(archived.into(), component)),
            found => Err(Failure::usage(format!(
                "the state is of backend {wanted}, and {} is {found}: create the cluster with its own backend, and \
                 upgrade it then",
                backend.display()
            ))),
        }
    }

    /// Reads and checks the source, and sends it in the backup format. Returns the peer that it is of, if it says so.
    fn read(self, sender: &mpsc::Sender<Bytes>) -> Result<Option<PeerId>, Failure> {
        let work = "sending the backup";
        let send = |chunk| sender.blocking_send(chunk).map_err(|_| "the node wants no more".to_owned());
        match self {
            Self::Backup(mut input) => {
                let read = Contents::read(work, input.size_bytes, || {
                    let chunk = input.next()?;
                    chunk.clone().into_iter().try_for_each(send)?;
                    Ok(chunk)
                });
                let failed = |error: BackupError| Failure::failed(format!("the backup cannot be used: {error}"));
                let contents = read.map_err(failed)?;
                contents.warn_if_unverified();
                warn_if_ahead(contents.time_ms);
                Ok(contents.header.peer)
            }
            Self::Snapshot(archived, component) => {
                warn_if_ahead(archived.snapshot.header().meta.time_ms);
                let total_bytes = archived.snapshot.left_bytes() + component.len() as u64;
                let (mut progress, mut done_bytes) = (Progress::begin(), 0);
                archived.write(component, &mut |chunk| {
                    done_bytes += chunk.len() as u64;
                    progress.show(|| format!("{work}: {}", amount(done_bytes, total_bytes)));
                    send(chunk)
                })?;
                Ok(None)
            }
        }
    }
}

/// Returns the new cluster, and a peer of the original.
async fn upload(mut upload: BackupUpload, saved: Saved) -> Result<(RestoreReport, Option<PeerId>), Failure> {
    let (sender, mut chunks) = mpsc::channel(CHUNKS_AHEAD);
    let reading = task::spawn_blocking(move || saved.read(&sender));
    let mut is_wanted = true;
    while is_wanted && let Some(chunk) = chunks.recv().await {
        is_wanted = upload.send(chunk).await?;
    }
    drop(chunks);
    let read = reading.await.unwrap_or_else(|_| Err(Failure::failed("reading the backup panicked")));
    // If the node stops reading, its reply contains the reason.
    let original = if is_wanted { read? } else { None };
    let report =
        progress::during(upload.finish_with_report(), async || "the nodes restore the state".to_owned()).await?;
    Ok((report, original))
}

/// Waits until a majority of the peers has received the state and the cluster serves requests. Returns the reason if
/// they stop making progress.
async fn serving_leader(client: &Client, first: &PeerId) -> Result<PeerId, String> {
    /// How long to wait without a transfer. The peers show no progress while they load a large state.
    const STALL_TIMEOUT: Duration = Duration::from_secs(60);
    const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(10);
    /// The minimum time between attempts, which can also fail at once.
    const ATTEMPT_INTERVAL: Duration = Duration::from_secs(1);

    let mut deadline = Instant::now() + STALL_TIMEOUT;
    loop {
        let next_attempt = Instant::now() + ATTEMPT_INTERVAL;
        let error = match client.serving_leader(first, ATTEMPT_TIMEOUT).await {
            Ok(leader) => return Ok(leader),
            Err(error) => error,
        };
        // Only the first peer can pass the state on. Nodes before version 0.5.0 do not try whether it can load that.
        match status_of(client, first).await.map_err(|failure| failure.to_string())? {
            None => return Err(format!("{first} no longer exists")),
            Some(PeerStatus { stopped: Some(reason), .. }) => return Err(format!("{first} has stopped: {reason}")),
            Some(_) => {}
        }

        if !members::transfers(client, first).await.is_empty() {
            deadline = Instant::now() + STALL_TIMEOUT;
        } else if Instant::now() >= deadline {
            return Err(error.to_string());
        }
        sleep_until(next_attempt).await;
    }
}
