//! Sends the data of a service to an administrator, and proposes an administrator's changes to it.
//!
//! A read keeps one view of the state from start to end. A blocking thread reads it a little ahead of the network.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, mpsc};

use crate::codec;
use crate::description::Description;
use crate::feature_level::FeatureLevel;
use crate::machine::{Command, MachineView};
use crate::protocol::{
    DataPart, DataRead, DataWrite, ImportBatch, MAX_DATA_WRITE_BYTES, MAX_REQUEST_TIMEOUT_MS, NO_TABLES, Reply,
    RequestError, UpgradeTarget,
};
use crate::server::node::messages::event::{AdminChange, ClientEvent, HostRead};
use crate::server::node::rpc::Listener;
use crate::server::node::rpc::administration::AdminWrite;
use crate::server::node::rpc::limits::invalid;
use crate::service::StoreError;
use crate::transport::{FrameError, FrameWriter, Role};
use crate::util::task;
use crate::wasm::GUEST_THREAD_STACK_BYTES;

/// Maximum number of reads that a node serves at a time. Each takes a thread, and keeps an old state on disk.
pub(in crate::server::node::rpc) const MAX_DATA_READS: usize = 16;

/// How many parts of about a quarter of a megabyte wait for the network.
const PARTS_AHEAD: usize = 2;

/// How long a client may pause. Meanwhile the database cannot reuse the pages of the view.
const MAX_PAUSE: Duration = Duration::from_secs(300);

impl Listener {
    /// Answers [`Request::ReadData`](crate::protocol::Request::ReadData) on a stream.
    pub(in crate::server::node::rpc) async fn send_data(
        &self,
        identity: &Role,
        (peer, read, timeout_ms): (String, DataRead, u64),
        writer: &mut FrameWriter,
    ) -> Result<(), FrameError> {
        let last = match self.view(identity, peer, timeout_ms).await.and_then(|view| Ok((self.data_slot()?, view))) {
            Ok((slot, view)) => send_parts(slot, view, read, writer).await?,
            Err(error) => Some(Reply::Failed(error)),
        };
        if let Some(last) = last {
            writer.write(&codec::encode(&last)).await?;
        }
        writer.finish();
        Ok(())
    }

    /// Proposes a change. `client` is `None` for administrators.
    pub(in crate::server::node::rpc) async fn write_data(
        &self,
        peer: String,
        client: Option<String>,
        mut write: DataWrite,
        timeout_ms: u64,
    ) -> Result<Reply, RequestError> {
        check_size(&write)?;
        let kind = AdminChange::Data(normalize(&mut write)?);
        let command = Command::WriteData { by: client.clone(), write };
        self.write_as_admin(AdminWrite { peer, client, command, kind, timeout_ms }).await?.map_err(invalid)
    }

    /// Proposes a batch of an import. `client` is `None` for administrators.
    pub(in crate::server::node::rpc) async fn import(
        &self,
        peer: String,
        client: Option<String>,
        batch: ImportBatch,
        timeout_ms: u64,
    ) -> Result<Reply, RequestError> {
        check_size(&batch)?;
        let command = Command::Import { by: client.clone(), batch };
        let write = AdminWrite { peer, client, command, kind: AdminChange::Import, timeout_ms };
        self.write_as_admin(write).await?.map_err(invalid)
    }

    /// Answers with the last ID of a service.
    pub(in crate::server::node::rpc) async fn last_id(
        &self,
        identity: &Role,
        peer: String,
        timeout_ms: u64,
    ) -> Result<Reply, RequestError> {
        let view = self.view(identity, peer, timeout_ms).await?;
        let read = move || view.state().exported_last_id(view.applied().index);
        let id = task::spawn_blocking(read).await.map_err(|_| RequestError::Stopping)?;
        let id = id.map_err(|error| invalid(error.to_string()))?;
        Ok(Reply::Answered { reply: Ok(codec::encode(&id).into()) })
    }

    pub(super) fn data_slot(&self) -> Result<OwnedSemaphorePermit, RequestError> {
        Arc::clone(&self.data_slots).try_acquire_owned().map_err(|_| {
            invalid(format!("this node serves {MAX_DATA_READS} reads of data already: ask another one, or try again"))
        })
    }

    /// Returns a view that has all acknowledged writes, if the client may administer the cluster.
    async fn view(&self, identity: &Role, peer: String, timeout_ms: u64) -> Result<MachineView, RequestError> {
        let (name, client, timeout_ms) = (peer.clone(), identity.client(), timeout_ms.min(MAX_REQUEST_TIMEOUT_MS));
        let authorized = self.events.read(name, client, HostRead::Barrier, timeout_ms);
        if let Reply::Failed(error) = authorized.await? {
            return Err(error);
        }
        // The sender is dropped if the machine has stopped since, or was replaced.
        let view =
            self.events.ask(|reply| ClientEvent::View { peer, reply }).await.map_err(|_| RequestError::Overloaded)?;
        view.ok_or_else(|| invalid(NO_TABLES.to_owned()))
    }
}

/// Returns the feature level that a change needs, and gives it a description that all replicas of that level read alike.
/// Versions differ in what they refuse, and in the words for it, which the hash chain covers.
fn normalize(write: &mut DataWrite) -> Result<FeatureLevel, RequestError> {
    let DataWrite::Prepare(UpgradeTarget { description: Some(json), .. }) = write else {
        return Ok(FeatureLevel::DESCRIPTIONS);
    };
    let description = Description::parse(json).map_err(|error| invalid(error.to_string()))?;
    *json = description.to_json();
    Ok(if description.migrations.is_empty() { FeatureLevel::DESCRIPTIONS } else { FeatureLevel::NAMED_MIGRATIONS })
}

fn check_size(write: &impl serde::Serialize) -> Result<(), RequestError> {
    let size_bytes = codec::encode(write).len();
    if size_bytes > MAX_DATA_WRITE_BYTES {
        return Err(invalid(format!("{size_bytes} bytes are more than the {MAX_DATA_WRITE_BYTES} of one write")));
    }
    Ok(())
}

/// Sends all but the last frame of an answer. Returns that, or `None` if the client has stopped reading.
async fn send_parts(
    slot: OwnedSemaphorePermit,
    view: MachineView,
    read: DataRead,
    writer: &mut FrameWriter,
) -> Result<Option<Reply>, FrameError> {
    let (index, description) = (view.applied().index, view.state().description().map(Description::to_json));
    writer.write(&codec::encode(&Reply::DataFollows { index, description })).await?;
    let (sender, mut frames) = mpsc::channel(PARTS_AHEAD);
    let reading = task::spawn_blocking(move || {
        let _slot = slot;
        let gone = |_| StoreError::Refused("the client has stopped reading".to_owned());
        let mut send = |part| sender.blocking_send(codec::encode(&Reply::Data(part))).map_err(gone);
        let mut run = || view.state().read_data(view.time_ms(), &read, &mut send);
        if !matches!(read, DataRead::Plan(_)) {
            return run();
        }

        // A plan calls the component, which needs a larger stack than this thread has.
        std::thread::scope(|scope| {
            let thread = std::thread::Builder::new().stack_size(GUEST_THREAD_STACK_BYTES).spawn_scoped(scope, run);
            let thread = thread.map_err(|error| StoreError::Refused(format!("cannot start a thread: {error}")))?;
            thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        })
    });
    while let Some(frame) = frames.recv().await {
        let Ok(written) = tokio::time::timeout(MAX_PAUSE, writer.write(&frame)).await else { return Ok(None) };
        written?;
    }
    Ok(Some(match reading.await {
        Ok(Ok(())) => Reply::Data(DataPart::End),
        Ok(Err(error)) => Reply::Failed(invalid(error.to_string())),
        Err(_) => Reply::Failed(RequestError::Stopping),
    }))
}
