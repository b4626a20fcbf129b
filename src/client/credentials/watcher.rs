//! The task that reads the files of credentials. Clients that began with the same credentials share it, because a
//! process can have thousands.

use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::{Arc, LazyLock, Mutex, MutexGuard, PoisonError, Weak};
use std::time::{Duration, SystemTime};

use tokio::runtime::{self, Handle};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::timeout;

use super::warnings::{is_recent, warn, warn_of};
use crate::transport::{Credentials, TlsFiles, TransportError};
use crate::types::Digest;

/// How often the files are read, apart from before each dial.
const READ_INTERVAL: Duration = Duration::from_secs(1);

/// How often the dates of the certificates are checked.
const EXPIRY_CHECK_INTERVAL: Duration = Duration::from_secs(60);

/// How long a dial waits for a slow file system before it uses the credentials that it has.
const READ_TIMEOUT: Duration = Duration::from_millis(500);

/// Maximum number of dials that share one read.
const MAX_DIALS_PER_READ: usize = 1024;

const REJECTED: &str =
    "the certificates on disk cannot be used; the client keeps the old ones, with their CAs and revocations";

static WATCHERS: LazyLock<Mutex<HashMap<Key, Weak<Watcher>>>> = LazyLock::new(Mutex::default);

#[derive(Clone, PartialEq, Eq, Hash)]
struct Key {
    /// A runtime that is not being driven must not hold up the clients of another.
    runtime: runtime::Id,
    /// Empty for credentials without files, which only need warnings.
    paths: Vec<PathBuf>,
    certificate: Option<Digest>,
    cas: Digest,
}

/// Dropping it ends the task.
pub(super) struct Watcher {
    key: Key,
    /// `None` until the files have changed.
    latest: watch::Sender<Option<Credentials>>,
    /// Asks for a read. The task drops the sender once that is done.
    requests: mpsc::Sender<oneshot::Sender<()>>,
}

struct Reader {
    current: Credentials,
    latest: watch::Sender<Option<Credentials>>,
    /// Why the last read has failed, if it has.
    failure: Option<String>,
}

impl Watcher {
    /// Returns the watcher for these credentials, and starts it if there is none.
    pub(super) fn of(credentials: Credentials, runtime: &Handle) -> Arc<Self> {
        let key = Key::of(&credentials, runtime);
        let mut watchers = watchers();
        if let Some(watcher) = watchers.get(&key).and_then(Weak::upgrade) {
            return watcher;
        }

        let latest = watch::Sender::new(None);
        let (requests, receiver) = mpsc::channel(MAX_DIALS_PER_READ);
        let watcher = Arc::new(Self { key: key.clone(), latest: latest.clone(), requests });
        watchers.insert(key, Arc::downgrade(&watcher));
        drop(watchers);

        warn_of(&credentials, SystemTime::now());
        runtime.spawn(Reader { current: credentials, latest, failure: None }.run(receiver));
        watcher
    }

    /// The first change that the receiver sees is what has been read so far.
    pub(super) fn subscribe(&self) -> watch::Receiver<Option<Credentials>> {
        let mut latest = self.latest.subscribe();
        latest.mark_changed();
        latest
    }

    /// Waits for a read that begins after this call.
    pub(super) async fn read_now(&self) {
        if self.key.paths.is_empty() {
            return;
        }
        let (request, done) = oneshot::channel();
        let reading = async {
            self.requests.send(request).await.ok()?;
            done.await.ok()
        };
        let _ = timeout(READ_TIMEOUT, reading).await;
    }
}

impl Drop for Watcher {
    fn drop(&mut self) {
        let mut watchers = watchers();
        // Another client might have begun anew since the last reference went.
        if watchers.get(&self.key).is_some_and(|watcher| watcher.strong_count() == 0) {
            watchers.remove(&self.key);
        }
    }
}

impl Key {
    fn of(credentials: &Credentials, runtime: &Handle) -> Self {
        let paths = credentials.files().into_iter().flat_map(paths_of).cloned().collect();
        let certificate = credentials.certificate_digest();
        Self { runtime: runtime.id(), paths, certificate, cas: credentials.ca_digest() }
    }
}

impl Reader {
    async fn run(mut self, mut requests: mpsc::Receiver<oneshot::Sender<()>>) {
        let has_files = self.current.files().is_some();
        let interval = if has_files { READ_INTERVAL } else { EXPIRY_CHECK_INTERVAL };
        let mut checked_at = SystemTime::now();
        let mut waiting = Vec::new();
        loop {
            if let Ok(0) = timeout(interval, requests.recv_many(&mut waiting, MAX_DIALS_PER_READ)).await {
                return;
            }
            let is_renewed = has_files && self.read().await;
            waiting.clear();

            // Certificates expire by the wall clock, which can jump.
            let now = SystemTime::now();
            if is_renewed || !has_files || !is_recent(checked_at, now, EXPIRY_CHECK_INTERVAL) {
                warn_of(&self.current, now);
                checked_at = now;
            }
        }
    }

    /// Returns whether there are new credentials.
    async fn read(&mut self) -> bool {
        let current = self.current.clone();
        // An error means that the runtime is shutting down.
        let Ok(read) = tokio::task::spawn_blocking(move || reread(&current)).await else { return false };

        if let Some(warning) = self.note_failure(read.as_ref().err()) {
            warn(&warning);
        }
        let Ok(Some(new)) = read else { return false };
        tracing::debug!("the client has read its certificates again");
        self.current = new.clone();
        self.latest.send_replace(Some(new));
        true
    }

    /// Returns a warning, unless the last read has failed in the same way.
    fn note_failure(&mut self, reason: Option<&String>) -> Option<String> {
        let previous = std::mem::replace(&mut self.failure, reason.cloned());
        reason.filter(|reason| previous.as_ref() != Some(*reason)).map(|reason| format!("{REJECTED}: {reason}"))
    }
}

/// Returns the credentials that the files hold, if they have changed, or why they cannot take the place of the current
/// ones. Blocks on the file system.
fn reread(current: &Credentials) -> Result<Option<Credentials>, String> {
    // Reading a pipe again could block for good, or take the program's input.
    let is_special = |path: &&PathBuf| path.metadata().is_ok_and(|it| !it.is_file() && !it.is_dir());
    if let Some(path) = current.files().into_iter().flat_map(paths_of).find(is_special) {
        return Err(format!("{} is no regular file, so it is read only once", path.display()));
    }

    let read = match current.files() {
        Some(files) if files.crl.is_none() => Credentials::load_with_revocations(files).map(Some),
        _ => current.reload(),
    };
    let Some(new) = read.map_err(|error| error.to_string())? else { return Ok(None) };

    if let (Some(own), Some(found)) = (current.identity(), new.identity())
        && own != found
    {
        return Err(TransportError::OtherIdentity { own: own.to_string(), found: found.to_string() }.to_string());
    }

    // New CAs and revocations that turn against the current certificate too are no reason to keep it.
    let now = SystemTime::now();
    match new.objection(now).filter(|_| new.objection_to(current, now).is_none()) {
        Some(objection) => Err(format!("nodes would refuse the new certificate: {objection}")),
        None => Ok(Some(new)),
    }
}

fn paths_of(files: &TlsFiles) -> impl Iterator<Item = &PathBuf> {
    [&files.ca, &files.cert, &files.key].into_iter().chain(&files.crl)
}

fn watchers() -> MutexGuard<'static, HashMap<Key, Weak<Watcher>>> {
    WATCHERS.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(all(test, feature = "server"))]
mod tests {
    use super::*;
    use crate::client::credentials::tests::Directory;

    #[tokio::test]
    async fn clients_with_the_same_files_share_a_watcher_that_ends_with_them() {
        let (directory, runtime) = (Directory::new(), Handle::current());
        let first = Watcher::of(directory.load(), &runtime);
        let second = Watcher::of(directory.load(), &runtime);
        assert!(Arc::ptr_eq(&first, &second));
        assert!(!Arc::ptr_eq(&first, &Watcher::of(Directory::new().load(), &runtime)));

        let (key, mut latest) = (first.key.clone(), first.subscribe());
        drop((first, second));
        assert!(!watchers().contains_key(&key));
        let ended = async { while latest.changed().await.is_ok() {} };
        timeout(Duration::from_secs(20), ended).await.expect("the task ends");
    }

    #[test]
    fn a_lasting_failure_has_one_warning() {
        let mut reader = Reader { current: Directory::new().load(), latest: watch::Sender::new(None), failure: None };
        let reason = "the key is missing".to_owned();
        assert!(reader.note_failure(Some(&reason)).unwrap().ends_with(&reason));
        assert_eq!(reader.note_failure(Some(&reason)), None);

        assert_eq!(reader.note_failure(None), None);
        assert!(reader.note_failure(Some(&reason)).is_some(), "the files have broken again");
    }

    #[cfg(unix)]
    #[test]
    fn a_pipe_or_a_device_is_not_read_again() {
        let directory = Directory::new();
        let current = directory.load();
        std::fs::remove_file(&directory.files.key).unwrap();
        std::os::unix::fs::symlink("/dev/null", &directory.files.key).unwrap();
        let reason = reread(&current).unwrap_err();
        assert!(reason.contains("is no regular file"), "{reason}");
    }

    #[test]
    fn files_that_would_not_work_are_refused_with_the_reason() {
        let directory = Directory::new();
        let current = Credentials::load_with_revocations(&directory.files).unwrap();
        assert!(reread(&current).unwrap().is_none());
        let assert_refused = |expected: &str| {
            let reason = reread(&current).unwrap_err();
            assert!(reason.contains(expected), "{reason}");
        };

        std::fs::write(&directory.files.key, directory.ca.issue_client("ann", 1).unwrap().key_pem).unwrap();
        assert_refused("does not belong to");
        std::fs::remove_file(&directory.files.cert).unwrap();
        assert_refused("cannot read");
        directory.save(&directory.ca.issue_admin("ann", 1).unwrap());
        assert_refused("the new certificate is for zraft://admin/ann");

        // A certificate of a new CA has to wait for that CA.
        let next = Directory::new();
        directory.save(&next.ca.issue_client("ann", 1).unwrap());
        assert_refused("nodes would refuse");
        directory.trust(&[&next.ca, &directory.ca]);
        assert!(reread(&current).unwrap().is_some());
    }
}
