//! Reads and imports the data of a service, and plans and prepares its upgrades. All of it needs an admin certificate, or
//! admin access to the cluster.

use std::hash::{BuildHasher as _, RandomState};
use std::time::Duration;

use bytes::Bytes;
use serde::de::DeserializeOwned;

use crate::client::admin::cluster_admin::attempts::Download;
use crate::client::connection::calls::is_unknown_request;
use crate::client::connection::exchange::Exchange;
use crate::client::routing::retry::CallKind;
use crate::client::{CallError, ClusterAdmin, LightSession, MembershipError, SessionError, SessionOptions};
use crate::codec;
use crate::description::{Description, guess_json};
use crate::feature_level::FeatureLevel;
use crate::protocol::extension::{ExtensionRequest, WireRequest};
use crate::protocol::pending_work::LEADER_TOO_OLD;
use crate::protocol::{
    Cursor, DataItem, DataPart, DataRead, DataWrite, DataWritten, ImportBatch, ImportItem, ImportPart, Imported,
    MAX_DATA_BYTES, Reply, Request, RequestError, Skipped, TableSize, UpgradePlan, UpgradeTarget,
};
use crate::types::{Index, PeerId};

/// Completes the error message for nodes that predate these requests.
const NO_DATA: &str = "cannot show or change the data of a service";

/// Data of a service that a node sends. All of it is from one state.
pub struct DataDownload {
    exchange: Exchange,
    index: Index,
    description: Option<Description>,
    cursor: Option<Cursor>,
    has_ended: bool,
}

/// The tables of a service.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Tables {
    /// They are as of this entry.
    pub index: Index,
    /// The service's description, if it has one.
    pub description: Option<Description>,
    /// The size of each table.
    pub sizes: Vec<TableSize>,
}

/// Sends changes to the data of a service, and follows its leader.
pub struct DataWriter {
    admin: ClusterAdmin,
    leader: PeerId,
    /// See [`ImportBatch::migration`].
    migration: Option<String>,
}

impl ClusterAdmin {
    /// Starts to read data of a service at one of its peers. The data includes every write that was acknowledged before
    /// this call. The node must start within `timeout`.
    ///
    /// # Errors
    /// [`SessionError::Call`] or [`SessionError::Timeout`] if no peer answers, [`SessionError::Failed`] if the cluster
    /// refuses.
    pub async fn read_data(&self, read: DataRead, timeout: Duration) -> Result<DataDownload, SessionError> {
        DataDownload::new(self.begin_read(read, timeout).await?)
    }

    /// Like [`read_data`](Self::read_data), and also finds the [cursor](DataDownload::cursor) at which the changes of the
    /// tables continue.
    ///
    /// # Errors
    /// See [`read_data`](Self::read_data). It also fails if the cluster is restored or recovered meanwhile.
    pub async fn read_data_with_cursor(&self, read: DataRead, timeout: Duration) -> Result<DataDownload, SessionError> {
        let description = self.tables(0, timeout).await?.description;
        if description.is_none_or(|it| it.tables.iter().all(|table| table.changes.is_none())) {
            return self.read_data(read, timeout).await;
        }

        // The data has only an index, which belongs to a timeline if that is the same before and after.
        let options = SessionOptions { request_timeout: timeout, ..SessionOptions::default() };
        let session = LightSession::with_options(self.client.clone(), self.given.clone(), options);
        let before = session.streams().await?.now;
        let download = self.read_data(read, timeout).await?;
        let cursor = session.streams().await?.now.at(download.index);
        if cursor != before.at(download.index) {
            let reason = "the cluster has just been restored or recovered: try again".to_owned();
            return Err(SessionError::Failed(RequestError::Invalid { reason }));
        }
        Ok(DataDownload { cursor: Some(cursor), ..download })
    }

    async fn begin_read(&self, read: DataRead, timeout: Duration) -> Result<Download, SessionError> {
        let request = |peer: &PeerId, timeout_ms| Request::ReadData {
            peer: peer.name().to_owned(),
            read: read.clone(),
            timeout_ms,
        };
        self.begin_download(&request, timeout, NO_DATA).await
    }

    /// Returns the tables of a service, and counts up to `max_rows` rows of each.
    ///
    /// # Errors
    /// See [`read_data`](Self::read_data).
    pub async fn tables(&self, max_rows: u64, timeout: Duration) -> Result<Tables, SessionError> {
        let mut download = self.read_data(DataRead::Tables { max_rows }, timeout).await?;
        let DataPart::Tables(sizes) = download.part().await? else { return Err(download.mismatched()) };
        Ok(Tables { index: download.index, description: download.description, sizes })
    }

    /// Returns what an [upgrade](Self::upgrade) of a service would change, and why it would be refused. If the plan
    /// [needs preparation](UpgradePlan::needs_preparation), repeat [`DataWrite::Prepare`] until it is done before you
    /// upgrade. Otherwise the upgrade does that work itself, while calls wait.
    ///
    /// # Errors
    /// See [`read_data`](Self::read_data).
    pub async fn plan_upgrade(&self, target: UpgradeTarget, timeout: Duration) -> Result<UpgradePlan, SessionError> {
        Ok(self.plan_with_description(target, timeout).await?.0)
    }

    /// Also returns the description from which the plan starts.
    pub(crate) async fn plan_with_description(
        &self,
        target: UpgradeTarget,
        timeout: Duration,
    ) -> Result<(UpgradePlan, Option<Description>), SessionError> {
        let begun = self.begin_read(DataRead::Plan(target.clone()), timeout).await?;
        let is_older_node = begun.location.incarnations.is_none();
        let refusals = if is_older_node { drops_before_migration(&target) } else { Vec::new() };

        let mut download = DataDownload::new(begun)?;
        let DataPart::Plan(mut plan) = download.part().await? else { return Err(download.mismatched()) };
        plan.refusals.extend(refusals);
        if let Some(current) = &download.description {
            self.plan_backlogs(current, &target, &mut plan, timeout).await?;
        }
        Ok((plan, download.description))
    }

    /// Adds the undelivered events that an upgrade deletes to its plan.
    async fn plan_backlogs(
        &self,
        current: &Description,
        target: &UpgradeTarget,
        plan: &mut UpgradePlan,
        timeout: Duration,
    ) -> Result<(), SessionError> {
        // A newer node can have read a description that this version cannot. The upgrade itself still checks.
        let Ok(next) = target.description.as_deref().map(Description::parse).transpose() else { return Ok(()) };
        let next = next.unwrap_or_default();
        let is_removed = |stream: &str| next.readers().all(|(kept, _)| kept != stream);
        let has_other_table = |stream: &str| {
            current.table(stream).or(next.table(stream)).is_some()
                && current.format_of(stream) != next.format_of(stream)
        };
        if !current.readers().any(|(stream, _)| is_removed(stream) || has_other_table(stream)) {
            return Ok(());
        }

        let pending = self.pending_work(timeout).await.map_err(|error| match error {
            MembershipError::Call(error) | MembershipError::Unknown(error) => SessionError::Call(error),
            MembershipError::Failed(error) => SessionError::Failed(error),
            MembershipError::Timeout { .. } | MembershipError::NotChanged(_) => {
                SessionError::Failed(RequestError::NoLeader)
            }
        })?;
        let Some(pending) = pending else {
            plan.changes.push(LEADER_TOO_OLD.to_owned());
            return Ok(());
        };

        let is_deleted =
            |stream: &str| is_removed(stream) || pending.level < FeatureLevel::KEPT_EVENTS && has_other_table(stream);
        for backlog in pending.backlogs.iter().filter(|backlog| is_deleted(&backlog.stream)) {
            plan.lose_backlog(backlog, &target.drop);
        }
        Ok(())
    }

    /// Returns the highest ID that the service has imported or can have issued, or zero. Ask for it once a
    /// [read](Self::read_data) has started, and pass it to the [import](DataWriter::import) of that data.
    ///
    /// # Errors
    /// [`MembershipError`]
    pub async fn last_id(&self, timeout: Duration) -> Result<u64, MembershipError> {
        let request = |peer: &PeerId, timeout_ms| ExtensionRequest::LastId { peer: peer.name().to_owned(), timeout_ms };
        match self.ask_leader(request, timeout, false).await {
            Ok((_, Reply::Answered { reply: Ok(id) })) if let Ok(id) = codec::decode(&id) => Ok(id),
            Ok((peer, _)) => Err(MembershipError::Call(CallError::Mismatched { node: peer.node().clone() })),
            // A cluster with such a node has not reached the feature level of IDs.
            Err(MembershipError::Failed(error)) if is_unknown_request(&error) => Ok(0),
            Err(error) => Err(error),
        }
    }

    /// Returns a writer for the cluster.
    ///
    /// # Errors
    /// See [`read_data`](Self::read_data).
    pub async fn data_writer(&self) -> Result<DataWriter, SessionError> {
        Ok(DataWriter { admin: self.clone(), leader: self.locate().await?.0, migration: None })
    }
}

impl DataDownload {
    fn new(Download { exchange, first, .. }: Download) -> Result<Self, SessionError> {
        let mismatched = || SessionError::Call(CallError::Mismatched { node: exchange.node.clone() });
        let Reply::DataFollows { index, description } = first else { return Err(mismatched()) };
        let description = description.as_deref().map(Description::parse).transpose().map_err(|_| mismatched())?;
        Ok(Self { exchange, index, description, cursor: None, has_ended: false })
    }

    /// The data is as of this entry.
    #[must_use]
    pub fn index(&self) -> Index {
        self.index
    }

    /// The stream of a table has exactly the changes since that entry after this cursor. `None` unless the download is from
    /// [`ClusterAdmin::read_data_with_cursor`], and one of the service's tables has a stream.
    #[must_use]
    pub fn cursor(&self) -> Option<Cursor> {
        self.cursor
    }

    /// The service's description at that entry, if it has one.
    #[must_use]
    pub fn description(&self) -> Option<&Description> {
        self.description.as_ref()
    }

    /// Converts an item with [`Description::item_to_json`], or with [`guess_json`] if there is no description.
    #[must_use]
    pub fn to_json(&self, item: &DataItem) -> serde_json::Value {
        self.description.as_ref().map_or_else(|| guess_json(item), |description| description.item_to_json(item))
    }

    /// Returns the next keys or timers, or `None` after the last. Cancel safe.
    ///
    /// # Errors
    /// [`SessionError`]. The data is incomplete.
    pub async fn next(&mut self) -> Result<Option<Vec<DataItem>>, SessionError> {
        match self.part().await? {
            DataPart::Items(items) => Ok(Some(items)),
            DataPart::End => Ok(None),
            DataPart::Tables(_) | DataPart::Plan(_) => Err(self.mismatched()),
        }
    }

    async fn part(&mut self) -> Result<DataPart, SessionError> {
        if self.has_ended {
            return Ok(DataPart::End);
        }
        match self.exchange.reply().await.map_err(SessionError::Call)? {
            Reply::Data(part) => {
                self.has_ended = part == DataPart::End;
                Ok(part)
            }
            Reply::Failed(error) => Err(SessionError::Failed(error)),
            _ => Err(self.mismatched()),
        }
    }

    fn mismatched(&self) -> SessionError {
        SessionError::Call(CallError::Mismatched { node: self.exchange.node.clone() })
    }
}

impl DataWriter {
    /// The peer that has last answered as the leader.
    #[must_use]
    pub fn leader(&self) -> &PeerId {
        &self.leader
    }

    /// Has later [imports](Self::import) refused once the service's last named migration differs from that of this
    /// description. Otherwise the items that arrive after an upgrade would miss its migrations.
    pub fn expect_migrations(&mut self, description: &Description) {
        self.migration = Some(description.migrations.last().cloned().unwrap_or_default());
    }

    /// Applies a change of up to [`MAX_DATA_WRITE_BYTES`](crate::protocol::MAX_DATA_WRITE_BYTES). If its outcome is
    /// unknown, it is sent again until `timeout`: an import then writes the same items twice.
    ///
    /// # Errors
    /// [`MembershipError`]. After [`MembershipError::Unknown`] and [`RequestError::Unknown`] the change may have been
    /// applied.
    pub async fn write(&mut self, write: &DataWrite, timeout: Duration) -> Result<DataWritten, MembershipError> {
        let request = |peer: &PeerId, timeout_ms| Request::WriteData {
            peer: peer.name().to_owned(),
            write: write.clone(),
            timeout_ms,
        };
        self.send(request, NO_DATA, timeout).await
    }

    /// Writes up to [`MAX_IMPORT_BYTES`](crate::protocol::MAX_IMPORT_BYTES) of items atomically, while other calls wait.
    /// The service reads each row first, and converts those of older versions. Unique indexes must hold only at the end.
    /// The service's later IDs are above `last_id`. Needs feature level 7.
    ///
    /// `timeout` applies to each megabyte that is sent, and to the writing.
    ///
    /// # Errors
    /// See [`write`](Self::write).
    pub async fn import(
        &mut self,
        items: &[ImportItem],
        last_id: u64,
        timeout: Duration,
    ) -> Result<Imported, MembershipError> {
        let id = RandomState::new().hash_one(());
        let migration = self.migration.clone();
        let mut rest = items;
        let mut number = 0;
        loop {
            let next;
            (next, rest) = rest.split_at(count_for_entry(rest));
            let is_last = rest.is_empty();
            let is_commit = is_last && number > 0;
            let part = (is_commit || !is_last).then_some(ImportPart { id, number, is_last });
            let request = |peer: &PeerId, timeout_ms| ExtensionRequest::Import {
                peer: peer.name().to_owned(),
                batch: ImportBatch { items: next.to_vec(), last_id, part, migration: migration.clone() },
                timeout_ms,
            };

            let imported = if is_commit {
                // It uses up the parts, so a retry would be refused even if it has succeeded.
                let (leader, reply) = self.admin.ask_leader(request, timeout, true).await?;
                self.answered(leader, reply)?
            } else {
                self.send(request, "does not check imports", timeout).await?
            };
            match imported {
                Imported::Staged if !is_last => number += 1,
                imported if is_result_for(&imported, items.len()) => return Ok(imported),
                _ => return Err(MembershipError::Unknown(CallError::Mismatched { node: self.leader.node().clone() })),
            }
        }
    }

    /// Sends a change until its outcome is known. `lack` explains the refusal of a node that predates the request.
    async fn send<R: Into<WireRequest>, T: DeserializeOwned>(
        &mut self,
        request: impl Fn(&PeerId, u64) -> R + Sync,
        lack: &str,
        timeout: Duration,
    ) -> Result<T, MembershipError> {
        let answer = self.admin.ask_leader_with(request, &Bytes::new(), timeout, CallKind::IdempotentChange).await;
        let (leader, reply) = answer.map_err(|error| error.explained(lack))?;
        self.answered(leader, reply)
    }

    fn answered<T: DeserializeOwned>(&mut self, leader: PeerId, reply: Reply) -> Result<T, MembershipError> {
        let mismatched = MembershipError::Unknown(CallError::Mismatched { node: leader.node().clone() });
        self.leader = leader;
        match reply {
            Reply::Written { reply: Ok(written), .. } => codec::decode(&written).map_err(|_| mismatched),
            _ => Err(mismatched),
        }
    }
}

/// How many of the first items go into one log entry.
fn count_for_entry(items: &[ImportItem]) -> usize {
    let mut bytes = 0;
    let too_many = items.iter().position(|item| {
        bytes += item.size_bytes();
        bytes > MAX_DATA_BYTES
    });
    too_many.map_or(items.len(), |count| count.max(1))
}

/// Whether a result is final, and its positions are those of an import of this many items.
fn is_result_for(imported: &Imported, count: usize) -> bool {
    let fits = |skipped: &[Skipped]| skipped.len() <= count && skipped.iter().all(|it| it.item < count as u64);
    match imported {
        Imported::Done { skipped, .. } => fits(skipped),
        Imported::Conflicts(conflicts) => !conflicts.is_empty() && fits(conflicts),
        Imported::Refused { item, .. } => item.is_none_or(|item| item < count as u64),
        Imported::Staged => false,
    }
}

/// Nodes of version 0.2.0 drop the fields of a table before a migration can read them, and their plans allow that.
fn drops_before_migration(target: &UpgradeTarget) -> Vec<String> {
    let description = target.description.as_deref().and_then(|json| Description::parse(json).ok());
    let Some(description) = description.filter(|_| target.has_migration) else { return Vec::new() };

    let is_field = |name: &&String| name.split_once('.').is_some_and(|(table, _)| description.table(table).is_some());
    let refusal = |field| {
        format!(
            "this version of the nodes drops {field} before the migration can read it: upgrade zraft on all nodes \
             first, or drop the field in a later build without the migration"
        )
    };
    target.drop.iter().filter(is_field).map(refusal).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_older_node_may_not_drop_a_field_before_a_migration() {
        let description = r#"{"tables": [{"name": "bookings", "key": "u64", "row": "unit"}]}"#;
        let refusals = |has_migration| {
            let drop = ["bookings.charge_id", "former", "reminder.text"].map(str::to_owned).to_vec();
            drops_before_migration(&UpgradeTarget { description: Some(description.to_owned()), has_migration, drop })
        };

        assert!(matches!(&refusals(true)[..], [refusal] if refusal.contains("drops bookings.charge_id before")));
        assert_eq!(refusals(false), [""; 0]);
    }
}
