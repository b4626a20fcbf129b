//! `zraft store backup`: creates a backup from the files of a stopped node.

use std::path::{Path, PathBuf};

use clap::Args;
use tokio::sync::mpsc;

use crate::cli::common::output::{Failure, Output, complain};
use crate::cli::operate::backup::contents::Contents;
use crate::cli::operate::backup::files::{CHUNKS_AHEAD, Target};
use crate::cli::operate::backup::report;
use crate::cli::repair::store::selection::keep_peer;
use crate::raft::PersistentState;
use crate::server::node::{NodeLog, PeerRecord, RecordedChain, RecordedChains, backup_header, default_snapshot_dir};
use crate::store::{BackupHeader, BackupSource, BackupWriteError, SnapshotReader};
use crate::types::{Index, LogPosition};

#[derive(Debug, Args)]
pub(in crate::cli) struct Backup {
    /// The node's log_dir.
    #[arg(value_name = "DIR")]
    log_dir: PathBuf,
    /// The peer: its name or its incarnation.
    peer: String,
    /// The output file, or `-` for standard output. It replaces an existing file only once it is complete.
    file: PathBuf,
    /// The node's snapshot_dir. [default: `snapshots` in log_dir]
    #[arg(long, value_name = "DIR")]
    snapshots: Option<PathBuf>,
    /// The last entry to save. [default: the last in the log]
    #[arg(long, value_name = "INDEX")]
    to: Option<u64>,
}

impl Backup {
    pub(super) fn run(self, output: Output) -> Result<(), Failure> {
        let Self { log_dir, peer, file, snapshots, to } = self;
        let stopped = StoppedPeer { log_dir, peer: Some(peer), snapshots };
        let contents = stopped.save(&file, to.map(Index), warn)?;
        contents.warn_if_unverified();
        report(&contents, &file, output);
        Ok(())
    }
}

/// A peer in the files of a stopped node.
pub(in crate::cli) struct StoppedPeer {
    pub(in crate::cli) log_dir: PathBuf,
    /// Its name or its incarnation. It can be left out if the node has no other peer.
    pub(in crate::cli) peer: Option<String>,
    pub(in crate::cli) snapshots: Option<PathBuf>,
}

impl StoppedPeer {
    /// Writes a backup up to an entry, or of the whole log. Calls `warn` with the last entry that is known to be
    /// committed, and the last one of the backup.
    pub(in crate::cli) fn save(
        self,
        file: &Path,
        to: Option<Index>,
        warn: fn(Index, Index),
    ) -> Result<Contents, Failure> {
        let mut node = NodeLog::open(&self.log_dir)?;
        self.peer.iter().try_for_each(|peer| keep_peer(&mut node, peer, &self.log_dir))?;
        let [(peer, record)] = &node.peers[..] else {
            let names: Vec<_> = node.peers.iter().map(|(_, record)| record.peer.name()).collect();
            return Err(Failure::usage(match self.peer {
                Some(peer) => format!("several peers are '{peer}': specify an incarnation"),
                None if names.is_empty() => format!("the node of {} has no peers", self.log_dir.display()),
                None => format!("specify one of the node's peers with --peer: {}", names.join(", ")),
            }));
        };
        let state = &peer.restored;
        let snapshot_dir = self.snapshots.unwrap_or_else(|| default_snapshot_dir(&self.log_dir));
        let open = |position| SnapshotReader::open_in(&snapshot_dir, peer.incarnation, position);
        let snapshot = state.snapshot.as_ref().map(|meta| open(meta.position)).transpose()?;

        let recorded = RecordedChains::read(&self.log_dir).of(peer);
        let committed = recorded.as_ref().map_or(Index::ZERO, |recorded| recorded.at).max(state.committed());
        let header = header(record, state, snapshot.as_ref(), recorded, to.unwrap_or(state.last))?;
        warn(committed, header.position.index);

        let target = Target::open(file)?;
        let source = BackupSource { header, incarnation: peer.incarnation, snapshot, log: &node.log };
        std::thread::scope(|scope| {
            let (sender, chunks) = mpsc::channel(CHUNKS_AHEAD);
            let writing = scope.spawn(move || target.receive(chunks));
            let sent = source.write(&mut |chunk| sender.blocking_send(chunk).map_err(|error| error.to_string()));
            drop(sender);
            let written = writing.join().unwrap_or_else(|_| Err(Failure::failed("writing the backup panicked")));
            match sent {
                // The writer reports the error.
                Ok(()) | Err(BackupWriteError::Sink(_)) => written,
                Err(BackupWriteError::Store(error)) => Err(error.into()),
                Err(error) => Err(Failure::failed(error.to_string())),
            }
        })
    }
}

/// Describes the peer's data up to entry `end`.
fn header(
    record: &PeerRecord,
    state: &PersistentState,
    snapshot: Option<&SnapshotReader>,
    recorded: Option<RecordedChain>,
    end: Index,
) -> Result<BackupHeader, Failure> {
    let snapshot = snapshot.map(SnapshotReader::header);
    let first = snapshot.map_or(Index(1), |snapshot| snapshot.meta.position.index);
    let Some(term) = state.term_at(end).filter(|_| end >= first) else {
        return Err(match state.last < first {
            true => Failure::failed(format!("{} has no entries yet: use another node of the cluster", record.peer)),
            false => {
                Failure::usage(format!("a backup of {} can end at entries {first} to {}", record.peer, state.last))
            }
        });
    };
    backup_header(record, state, snapshot, recorded, LogPosition::new(term, end)).map_err(Failure::failed)
}

/// Warns about the guarantees that an offline backup lacks.
fn warn(committed: Index, end: Index) {
    complain(
        "WARNING: this backup has what one node had. Acknowledged writes that only other nodes have are missing. If you \
         have the files of other nodes, save each of them, and use the backup whose last entry has the highest term \
         and, among those, the highest index.",
    );
    if end > committed {
        complain(format_args!(
            "WARNING: entries {} to {end} may never have been acknowledged: the node did not know yet whether a majority \
             had them. `--to {committed}` leaves them out, and with them perhaps acknowledged writes.",
            committed.next()
        ));
    }
}
