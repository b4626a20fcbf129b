//! The real machine, with the little that a node would do around it.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use zraft::machine::{
    Budget, Command, ComponentSource, Factory, Fault, Genesis, HostPart, Machine, Outcome, Rulings, Seed, SnapshotHead,
};
use zraft::protocol::{DataItem, DataPart, DataRead};
use zraft::raft::{Configuration, Entry, Payload, SnapshotMeta};
use zraft::service::{Service, ServiceFactory, read_entries};
use zraft::settings::{Budgets, Setting, Settings};
use zraft::types::{ClusterId, Digest, Term};

use super::shop::{BALLAST, Build, Shop};

pub struct Cluster {
    pub machine: Machine,
    pub builds: Builds,
}

#[derive(Clone, Default)]
pub struct Builds(BTreeMap<Digest, Arc<Shop>>);

#[derive(Clone)]
pub struct Snapshot {
    head: SnapshotHead,
    chunks: Vec<Bytes>,
}

impl Builds {
    pub fn add(&mut self, build: Build) -> Digest {
        let digest = Digest::of(&self.0.len().to_le_bytes());
        self.0.insert(digest, Arc::new(Shop::new(build)));
        digest
    }

    fn of(&self, component: Digest, budgets: Budgets) -> Factory {
        Factory::Service(ServiceFactory::new(self.0[&component].clone(), budgets.memory_bytes))
    }
}

impl ComponentSource for Builds {
    fn factory(&mut self, component: Digest, budgets: Budgets) -> Result<Factory, Fault> {
        Ok(self.of(component, budgets))
    }
}

impl Cluster {
    pub fn create(build: Build, now_ms: u64) -> Self {
        let mut builds = Builds::default();
        let component = builds.add(build);
        let genesis = Genesis { cluster: ClusterId(1), component, config: Bytes::new(), settings: Settings::default() };
        let machine = Machine::start(genesis, &builds.of(component, Budgets::default())).expect("the shop starts");

        let mut cluster = Self { machine, builds };
        cluster.apply(Payload::Data(Command::SetSeed { by: None, seed: Seed::FIXED }.encode()), now_ms);
        cluster
    }

    pub fn apply(&mut self, payload: Payload, time_ms: u64) -> Outcome {
        let entry = Entry { index: self.machine.applied().index.next(), term: Term(1), time_ms, payload };
        let rulings = Rulings { budget: Budget::Configured, rulings: Default::default() };
        self.machine.apply(&[entry], &rulings, &mut self.builds).expect("the shop never crashes").remove(0).outcome
    }

    pub fn service(&self) -> &Service {
        self.machine.service().expect("a service")
    }

    pub fn size_bytes(&self) -> u64 {
        self.service().usage().bytes
    }

    pub fn quota_bytes(&self) -> u64 {
        self.machine.settings().base.budgets.memory_bytes
    }

    pub fn last_id(&self) -> u64 {
        self.service().view().last_id().expect("the state can be read")
    }

    pub fn exported_last_id(&self) -> u64 {
        self.service().view().exported_last_id(self.machine.applied().index).expect("the state can be read")
    }

    pub fn read(&self, read: &DataRead) -> Vec<DataPart> {
        let mut parts = Vec::new();
        let mut sink = |part| {
            parts.push(part);
            Ok(())
        };
        self.service().view().read_data(self.machine.time_ms(), read, &mut sink).expect("the state can be read");
        parts
    }

    /// Returns all rows and timers except the ballast.
    pub fn items(&self) -> Vec<DataItem> {
        let items = |part| if let DataPart::Items(items) = part { items } else { panic!("{part:?}") };
        let all = self.read(&DataRead::All).into_iter().flat_map(items);
        all.filter(|item| !matches!(item, DataItem::Key { key, .. } if key == BALLAST)).collect()
    }

    /// Returns a copy whose quota is far away.
    pub fn with_room(&self) -> Self {
        let mut builds = self.builds.clone();
        let factory = builds.of(self.machine.component(), Budgets::default());
        let state = self.service().state().clone();
        let mut machine = Machine::restore_service(self.head(), &factory, state).expect("a copy");
        let quota = Setting::MemoryBytes(Budgets::MAX_STATE_BYTES);
        machine.override_settings(vec![quota], &mut builds).expect("a valid quota");
        Self { machine, builds }
    }

    pub fn snapshot(&mut self) -> Snapshot {
        let mut chunks = Vec::new();
        let mut sink = |chunk| {
            chunks.push(chunk);
            Ok(())
        };
        self.machine.write_snapshot(&mut sink).expect("the state can be written");
        Snapshot { head: self.head(), chunks }
    }

    /// Returns the keys of the state, except the ballast and the host's permanent ones (see `service/state/layout.rs`).
    pub fn leftovers(&mut self) -> Vec<Bytes> {
        let permanent: [&[u8]; 4] = [&[&[1], BALLAST].concat(), &[8, 2], &[8, 9], &[9]];
        let mut chunks = self.snapshot().chunks.into_iter();
        let mut keys = Vec::new();
        let mut sink = |key: Bytes, _| {
            keys.extend((!permanent.contains(&&key[..])).then_some(key));
            Ok(())
        };
        read_entries(&mut || Ok(chunks.next()), &mut sink).expect("a state as it was written");
        keys
    }

    pub fn load(&mut self, Snapshot { head, chunks }: Snapshot) {
        let factory = self.builds.of(head.backend, head.genesis().settings.budgets);
        let mut chunks = chunks.into_iter();
        self.machine = Machine::restore(head, &factory, &mut || Ok(chunks.next())).expect("a snapshot can be restored");
    }

    pub fn restart(&mut self) {
        let snapshot = self.snapshot();
        self.load(snapshot);
    }

    fn head(&self) -> SnapshotHead {
        let machine = &self.machine;
        let meta = SnapshotMeta {
            position: machine.applied(),
            time_ms: machine.time_ms(),
            configuration: Configuration::default(),
        };
        let mut head = machine.snapshot_head(meta);
        head.host = HostPart::decode(&head.host.encode()).expect("a host part as it was written");
        head
    }
}
