//! Keeps the keys of one issuer up to date, from its file or from its URL.
//!
//! The two sources fail differently. The operator controls a file, so a missing or broken file invalidates the issuer's
//! tokens. A provider that is down has not revoked anything, so its last keys stay in use.

use std::io::ErrorKind;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::sync::{Notify, Semaphore, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::server::token::{KeySet, RemoteKeys, TokenKeys, TokenKeysError, read_key_file};
use crate::sys::files::is_link_cycle;
use crate::util::task;

/// How often a key file is read.
const READ_INTERVAL: Duration = Duration::from_millis(400);

/// Number of consecutive failed reads after which a file's keys are dropped. A single one might have raced with a
/// write.
pub(super) const MAX_BAD_READS: u32 = 3;

/// Minimum interval between fetches that tokens can trigger, since any client can send a token with an unknown key ID.
pub(super) const MIN_FETCH_INTERVAL: Duration = Duration::from_secs(5);

/// Delay before a failed fetch is retried, unless a token triggers it earlier.
const RETRY_INTERVAL: Duration = Duration::from_secs(30);

/// How long a request waits for a fetch. This is shorter than the clients' timeout.
const MAX_WAIT: Duration = Duration::from_secs(8);

/// Maximum number of requests that wait for a fetch of one issuer's keys.
const MAX_WAITING: usize = 256;

/// A handle to one issuer's entry in the listener's key set.
#[derive(Clone)]
pub(super) struct IssuerKeys {
    name: String,
    position: usize,
    all: watch::Sender<TokenKeys>,
    /// The first keys are logged even if they change nothing, such as an empty set.
    was_logged: Arc<AtomicBool>,
}

impl IssuerKeys {
    pub(super) fn new(name: String, position: usize, all: watch::Sender<TokenKeys>) -> Self {
        Self { name, position, all, was_logged: Arc::default() }
    }

    /// Replaces the issuer's keys. Open streams are only woken if the keys have changed.
    fn replace(&self, keys: KeySet) {
        let count = keys.count();
        let skipped = Some(keys.skipped()).filter(|skipped| !skipped.is_empty());
        let has_changed = self.all.send_if_modified(|all| all.replace_keys(self.position, keys));
        if self.was_logged.swap(true, Ordering::Relaxed) && !has_changed {
            return;
        }

        if count == 0 {
            let reason = "the issuer has no valid Ed25519, P-256 or RSA signing key, so its tokens are refused";
            tracing::warn!(issuer = self.name, skipped, "{reason}");
        } else if has_changed || skipped.is_some() {
            tracing::info!(issuer = self.name, count, skipped, "the keys of tokens were replaced");
        }
    }
}

/// Polls a key file for changes.
pub(super) async fn watch_file(path: PathBuf, keys: IssuerKeys) {
    let mut file = KeyFile::new(path, keys);
    loop {
        let path = file.path.clone();
        let Ok(read) = task::spawn_blocking(move || read_key_file(&path)).await else { return };
        file.note(read);
        sleep(READ_INTERVAL).await;
    }
}

/// The state of a key file across reads.
pub(super) struct KeyFile {
    path: PathBuf,
    keys: IssuerKeys,
    bad_reads: u32,
    /// The failure that was logged last, until the file is usable again.
    logged: Option<String>,
}

impl KeyFile {
    pub(super) fn new(path: PathBuf, keys: IssuerKeys) -> Self {
        Self { path, keys, bad_reads: 0, logged: None }
    }

    /// Processes the result of one read.
    pub(super) fn note(&mut self, read: std::io::Result<Vec<u8>>) {
        let parsed = match read {
            Ok(bytes) => KeySet::from_file(&bytes),
            Err(error) if is_about_file(&error) => Err(error.to_string()),
            // This says nothing about the file: the process may be out of file descriptors.
            Err(error) => return self.warn(error.to_string(), "the node keeps the keys of tokens that it has"),
        };
        match parsed {
            Ok(keys) => {
                self.bad_reads = 0;
                self.logged = None;
                self.keys.replace(keys);
            }
            Err(_) if self.bad_reads + 1 < MAX_BAD_READS => self.bad_reads += 1,
            Err(reason) => {
                self.warn(reason, "the node refuses the issuer's tokens until the file is fixed");
                self.keys.replace(KeySet::default());
            }
        }
    }

    fn warn(&mut self, reason: String, consequence: &str) {
        if self.logged.replace(reason.clone()).as_ref() != Some(&reason) {
            let error = TokenKeysError { path: self.path.clone(), reason };
            tracing::warn!(issuer = self.keys.name, %error, "{consequence}");
        }
    }
}

fn is_about_file(error: &std::io::Error) -> bool {
    use ErrorKind::{InvalidInput, IsADirectory, NotADirectory, NotFound, PermissionDenied};
    matches!(error.kind(), NotFound | PermissionDenied | IsADirectory | NotADirectory | InvalidInput)
        || is_link_cycle(error)
}

/// Fetches the keys that an issuer publishes, both periodically and on demand.
pub(super) struct Fetcher {
    remote: RemoteKeys,
    keys: IssuerKeys,
    demand: Notify,
    last: watch::Sender<Option<Fetch>>,
    waiting: Semaphore,
}

/// A completed fetch.
#[derive(Clone, Copy)]
struct Fetch {
    started_at: Instant,
    has_succeeded: bool,
}

impl Fetcher {
    pub(super) fn new(remote: RemoteKeys, keys: IssuerKeys) -> Self {
        let (last, waiting) = (watch::Sender::new(None), Semaphore::new(MAX_WAITING));
        Self { remote, keys, demand: Notify::new(), last, waiting }
    }

    pub(super) fn issuer(&self) -> &str {
        &self.keys.name
    }

    /// Requests a fetch, and waits until the keys are newer than this call or `has_key` holds. Returns false if neither
    /// happens in time. A fetch that is already running can deliver the key, but cannot prove that it does not exist.
    pub(super) async fn refresh(&self, has_key: impl Fn() -> bool) -> bool {
        let (asked_at, mut last) = (Instant::now(), self.last.subscribe());
        self.demand.notify_one();
        let Ok(_permit) = self.waiting.try_acquire() else { return false };
        let refreshed = async {
            while last.changed().await.is_ok() {
                let fetch = *last.borrow_and_update();
                match fetch {
                    Some(Fetch { started_at, has_succeeded }) if started_at >= asked_at => return has_succeeded,
                    _ if has_key() => return true,
                    _ => {}
                }
            }
            false
        };
        timeout(MAX_WAIT, refreshed).await.unwrap_or(false)
    }

    /// Fetches the keys until the listener stops.
    pub(super) async fn run(self: Arc<Self>) {
        let mut last_failure = None;
        loop {
            let started_at = Instant::now();
            let failure = self.remote.fetch().await.map(|keys| self.keys.replace(keys)).err();
            let issuer = self.issuer();
            match &failure {
                _ if failure == last_failure => {}
                Some(error) => {
                    tracing::warn!(issuer, %error, "cannot fetch the keys of tokens; known ones stay in use, other tokens get 503")
                }
                None => tracing::info!(issuer, "fetching the keys of tokens works again"),
            }
            self.last.send_replace(Some(Fetch { started_at, has_succeeded: failure.is_none() }));
            let pause = if failure.is_some() { self.remote.refresh.min(RETRY_INTERVAL) } else { self.remote.refresh };
            let demanded = async {
                sleep_until(started_at + MIN_FETCH_INTERVAL).await;
                self.demand.notified().await;
            };
            // Either way it is time for the next fetch.
            let _ = timeout(pause, demanded).await;
            last_failure = failure;
        }
    }
}
