//! A machine that runs the [`keys`](super::keys) backend, and its snapshots.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use zraft::access::AccessControl;
use zraft::codec;
use zraft::feature_level::FeatureLevel;
use zraft::machine::{
    Applied, Genesis, HostPart, Machine, NoOtherBackends, Rulings, SessionTerms, SnapshotHead, StartError,
};
use zraft::protocol::CommandReply;
use zraft::raft::{Configuration, Entry, SnapshotMeta};
use zraft::settings::Settings;
use zraft::types::{ClusterId, Digest, Index, SessionId};

use super::keys::{Call, KeysFactory};

/// A session in a snapshot. Its encoding matches the machine's.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Row {
    pub terms: SessionTerms,
    pub next: u64,
    pub acked_up_to: u64,
    /// The entry that ran each command and its reply, by sequence number.
    pub replies: BTreeMap<u64, (Index, CommandReply)>,
}

pub type Table = BTreeMap<SessionId, Row>;

/// The host part of a snapshot. Its encoding matches the machine's, where request IDs can follow it.
type Host = (Bytes, Settings, String, Table, BTreeSet<SessionId>, AccessControl, FeatureLevel);

/// The content of a snapshot file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Snapshot {
    pub head: SnapshotHead,
    pub chunks: Vec<Bytes>,
}

impl Snapshot {
    /// Returns a copy of the snapshot with a modified session table.
    pub fn forged(&self, forge: impl FnOnce(&mut Table)) -> Self {
        let bytes = self.head.host.encode();
        let ((config, settings, version, mut table, orphaned, access, level), used) =
            codec::decode_prefix::<Host>(&bytes).expect("a host part");
        forge(&mut table);
        let mut forged = codec::encode(&(config, settings, version, table, orphaned, access, level));
        forged.extend_from_slice(&bytes[used..]);
        let host = HostPart::decode(&forged).expect("a host part");
        Self { head: SnapshotHead { host, ..self.head.clone() }, chunks: self.chunks.clone() }
    }
}

/// A machine and the record of calls into its backend.
pub struct Replica {
    pub machine: Machine,
    factory: KeysFactory,
}

impl Replica {
    pub fn start(settings: Settings) -> Self {
        let factory = KeysFactory::default();
        let genesis = Genesis { cluster: ClusterId(1), component: Digest::of(b"keys"), config: Bytes::new(), settings };
        Self { machine: Machine::start(genesis, &factory).expect("keys start"), factory }
    }

    pub fn apply(&mut self, entries: &[Entry]) -> Vec<Applied> {
        self.apply_ruled(entries, &Rulings::default())
    }

    pub fn apply_ruled(&mut self, entries: &[Entry], rulings: &Rulings) -> Vec<Applied> {
        let applied = self.machine.apply(entries, rulings, &mut NoOtherBackends).expect("keys do not die");
        assert_eq!(applied.len(), entries.len(), "an outcome for each entry");
        applied
    }

    /// Returns the calls into the backend since the last `take_calls`, including those before a restart.
    pub fn take_calls(&self) -> Vec<Call> {
        self.factory.take_calls()
    }

    pub fn query(&mut self) -> Bytes {
        self.machine.query(b"").expect("keys do not die").reply.expect("keys refuse no query")
    }

    pub fn table(&self) -> Table {
        let bytes = self.head().host.encode();
        let ((.., table, _, _, _), _) = codec::decode_prefix::<Host>(&bytes).expect("a host part");
        table
    }

    pub fn snapshot(&mut self) -> Snapshot {
        let mut chunks = Vec::new();
        let mut sink = |chunk| {
            chunks.push(chunk);
            Ok(())
        };
        self.machine.write_snapshot(&mut sink).expect("keys do not die");
        Snapshot { head: self.head(), chunks }
    }

    fn head(&self) -> SnapshotHead {
        let meta =
            SnapshotMeta { position: self.machine.applied(), time_ms: 0, configuration: Configuration::default() };
        self.machine.snapshot_head(meta)
    }

    /// Replaces the machine with one restored from `snapshot`.
    pub fn restore(&mut self, snapshot: &Snapshot) -> Result<(), StartError> {
        let Snapshot { mut head, chunks } = snapshot.clone();
        head.host = HostPart::decode(&head.host.encode()).expect("a host part");
        let mut chunks = chunks.into_iter();
        self.machine = Machine::restore(head, &self.factory, &mut || Ok(chunks.next()))?;
        Ok(())
    }
}
