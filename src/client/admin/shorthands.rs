//! The calls of [`ClusterAdmin`], for a cluster that is named by one peer.
//!
//! They stay because they are released. New calls belong to [`ClusterAdmin`] alone.

use std::time::Duration;

use bytes::Bytes;

use crate::access::{AccessControl, AccessList};
#[cfg(doc)]
use crate::client::ClusterAdmin;
use crate::client::{BackupDownload, Client, DataDownload, DataWriter, Logs, MembershipError, SessionError, Tables};
use crate::protocol::{DataRead, Membership, TimerAction, TimerInfo, TimerPage, UpgradePlan, UpgradeTarget};
use crate::settings::{ClusterSettings, Setting};
use crate::types::{Index, PeerId};

impl Client {
    /// [`ClusterAdmin::get_conf`], for the cluster of `peer`.
    #[doc(hidden)]
    pub async fn get_conf(&self, peer: &PeerId, timeout: Duration) -> Result<Membership, MembershipError> {
        self.admin(vec![peer.clone()]).get_conf(timeout).await
    }

    /// [`ClusterAdmin::set_new_conf`], for the cluster of `peer`.
    #[doc(hidden)]
    pub async fn set_new_conf(
        &self,
        peer: &PeerId,
        new: &[PeerId],
        old: &[PeerId],
        timeout: Duration,
    ) -> Result<(), MembershipError> {
        self.admin(vec![peer.clone()]).set_new_conf(new, old, timeout).await
    }

    /// [`ClusterAdmin::serving_leader`], for the cluster of `peer`.
    #[doc(hidden)]
    pub async fn serving_leader(&self, peer: &PeerId, timeout: Duration) -> Result<PeerId, MembershipError> {
        self.admin(vec![peer.clone()]).serving_leader(timeout).await
    }

    /// [`ClusterAdmin::transfer`], for the cluster of `peer`.
    #[doc(hidden)]
    pub async fn transfer(
        &self,
        peer: &PeerId,
        to: Option<&PeerId>,
        timeout: Duration,
    ) -> Result<PeerId, MembershipError> {
        self.admin(vec![peer.clone()]).transfer(to, timeout).await
    }

    /// [`ClusterAdmin::access`], for the cluster of `peer`.
    #[doc(hidden)]
    pub async fn access(&self, peer: &PeerId, timeout: Duration) -> Result<AccessControl, MembershipError> {
        self.admin(vec![peer.clone()]).access(timeout).await
    }

    /// [`ClusterAdmin::set_access`], for the cluster of `peer`.
    #[doc(hidden)]
    pub async fn set_access(
        &self,
        peer: &PeerId,
        list: &AccessList,
        expected: Index,
        timeout: Duration,
    ) -> Result<Index, MembershipError> {
        self.admin(vec![peer.clone()]).set_access(list, expected, timeout).await
    }

    /// [`ClusterAdmin::upgrade`], for the cluster of `peer`.
    #[doc(hidden)]
    pub async fn upgrade(
        &self,
        peer: &PeerId,
        component: Bytes,
        migration: Option<Bytes>,
        timeout: Duration,
    ) -> Result<Option<Index>, MembershipError> {
        self.admin(vec![peer.clone()]).upgrade(component, migration, timeout).await
    }

    /// [`ClusterAdmin::delete`], for the cluster of `peer`.
    #[doc(hidden)]
    pub async fn delete(&self, peer: &PeerId, timeout: Duration) -> Result<(), MembershipError> {
        self.admin(vec![peer.clone()]).delete(timeout).await
    }

    /// [`ClusterAdmin::delete_by_force`], for the cluster of `peer`.
    #[doc(hidden)]
    pub async fn delete_by_force(&self, peer: &PeerId, timeout: Duration) -> Result<(), MembershipError> {
        self.admin(vec![peer.clone()]).delete_by_force(timeout).await
    }

    /// [`ClusterAdmin::settings`], for the cluster of `peer`.
    #[doc(hidden)]
    pub async fn settings(&self, peer: &PeerId, timeout: Duration) -> Result<ClusterSettings, MembershipError> {
        self.admin(vec![peer.clone()]).settings(timeout).await
    }

    /// [`ClusterAdmin::change_settings`], for the cluster of `peer`.
    #[doc(hidden)]
    pub async fn change_settings(
        &self,
        peer: &PeerId,
        changes: &[Setting],
        timeout: Duration,
    ) -> Result<ClusterSettings, MembershipError> {
        self.admin(vec![peer.clone()]).change_settings(changes, timeout).await
    }

    /// [`ClusterAdmin::timers`], for the cluster of `peer`.
    #[doc(hidden)]
    pub async fn timers(
        &self,
        peer: &PeerId,
        page: &TimerPage,
        timeout: Duration,
    ) -> Result<Vec<TimerInfo>, MembershipError> {
        self.admin(vec![peer.clone()]).timers(page, timeout).await
    }

    /// [`ClusterAdmin::change_timer`], for the cluster of `peer`.
    #[doc(hidden)]
    pub async fn change_timer(
        &self,
        peer: &PeerId,
        name: &str,
        action: TimerAction,
        timeout: Duration,
    ) -> Result<bool, MembershipError> {
        self.admin(vec![peer.clone()]).change_timer(name, action, timeout).await
    }

    /// [`ClusterAdmin::backup`], for the cluster of `peer`.
    #[doc(hidden)]
    pub async fn backup(&self, peer: &PeerId, timeout: Duration) -> Result<BackupDownload, SessionError> {
        self.admin(vec![peer.clone()]).backup(timeout).await
    }

    /// [`ClusterAdmin::read_data`], for the cluster of `peer`.
    #[doc(hidden)]
    pub async fn read_data(
        &self,
        peer: &PeerId,
        read: DataRead,
        timeout: Duration,
    ) -> Result<DataDownload, SessionError> {
        self.admin(vec![peer.clone()]).read_data(read, timeout).await
    }

    /// [`ClusterAdmin::tables`], for the cluster of `peer`.
    #[doc(hidden)]
    pub async fn tables(&self, peer: &PeerId, max_rows: u64, timeout: Duration) -> Result<Tables, SessionError> {
        self.admin(vec![peer.clone()]).tables(max_rows, timeout).await
    }

    /// [`ClusterAdmin::plan_upgrade`], for the cluster of `peer`.
    #[doc(hidden)]
    pub async fn plan_upgrade(
        &self,
        peer: &PeerId,
        target: UpgradeTarget,
        timeout: Duration,
    ) -> Result<UpgradePlan, SessionError> {
        self.admin(vec![peer.clone()]).plan_upgrade(target, timeout).await
    }

    /// [`ClusterAdmin::data_writer`], for the cluster of `peer`.
    #[doc(hidden)]
    pub async fn data_writer(&self, peer: &PeerId) -> Result<DataWriter, SessionError> {
        self.admin(vec![peer.clone()]).data_writer().await
    }

    /// [`ClusterAdmin::logs`], for the cluster of `peer`.
    #[doc(hidden)]
    pub async fn logs(&self, peer: &PeerId) -> Result<Logs, MembershipError> {
        self.admin(vec![peer.clone()]).logs().await
    }
}
