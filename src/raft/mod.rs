//! Consensus: Raft as in Ongaro's thesis ("Consensus: Bridging Theory and Practice", 2014), sans-IO.
//!
//! A [`Raft`] is one peer. It has no clock, disk or network: inputs are method calls, and [`Raft::ready`] returns the
//! effects as data. A tour that follows the thesis:
//!
//! | thesis | here |
//! |---|---|
//! | 3.3 terms and roles | `role`, `transitions`; `dispatch`: terms first, then message types; `message` |
//! | 3.4 leader election, 9.6 pre-vote | `candidate` |
//! | 3.5 log replication | `replication` on the leader, `follower`; `progress`: the leader's view of one follower |
//! | 3.6 safety: election restriction, commit rule | `candidate`, `leader`, `quorum` |
//! | 3.8 persisted state | `entry`; `log`: what is durable; `storage`; `outbox`; `ready`: the order of effects |
//! | 3.10 leadership transfer | `transfer` |
//! | 4.1 configurations take effect when appended | `log`, `storage` |
//! | 4.2.1 learners catch up, 4.2.2 removed leaders step down, 4.3 joint consensus | `configuration`, `membership` |
//! | 5 log compaction | [`Raft::snapshot_taken`]; `follower` installs snapshots; `apply_cursor` feeds the machine |
//! | 6.2 leaders without a quorum step down | `leader`, `dispatch` |
//! | 6.4 linearizable reads | `read_index`, `read_queues` |
//! | 10.2 parallel disk writes, pipelining, batching | `log`, `cache`, `progress`, `inflights`, [`Raft::ready`] |
//!
//! Extensions of the thesis:
//!
//! - `verdict`: entries that tell the machine how to apply an earlier entry.
//! - `upgrade`: entries that upgrade the machine to another component.
//! - `quarantine`: a peer whose machine has diverged.
//! - `health`: a peer that would be a poor leader.
//! - `rollback`: a peer whose files were rolled back to an older copy. `outgrown`: a rolled-back peer that was the only
//!   member in that copy.
//! - `roll_call`: after a restart, a peer hears every reachable voter before it helps to elect a log.
//! - `contradiction`: a peer with committed entries that the rest of the cluster has lost through such a rollback.
//! - `recovery`: a peer that continues alone after its cluster has lost its majority permanently.
//! - `log_clock`: the time of entries while the wall clock is behind the log.
//! - `quiesce`: idle clusters stop sending heartbeats.
//! - `quorum_first`: a leader sends entries to a bare quorum first. `subscription`: followers that cannot wait.
//! - `leader_timeout`: followers adapt their timeout to the leader's heartbeats (`longest_silence`), and campaign in
//!   turn.
//! - `slow_disks`: elections wait for slow disks, and a leader steps down only for faster ones (`quorum_latency`).
//!
//! `node` defines [`Raft`] and its main public methods, `config` the tunable parameters, and `status` the state that
//! operators see.
//!
//! A message is sent only after the state that it promises is durable: until then the core holds it back and waits for
//! [`Raft::persisted`]. Incoming messages are not trusted: `validate` checks them.

mod apply_cursor;
mod cache;
mod candidate;
mod config;
mod configuration;
mod contradiction;
mod dispatch;
mod entry;
mod follower;
mod health;
mod inflights;
mod leader;
mod leader_timeout;
mod log;
mod log_clock;
mod longest_silence;
mod mem_storage;
mod membership;
mod message;
mod node;
mod outbox;
mod outgrown;
mod progress;
mod quarantine;
mod quiesce;
mod quorum;
mod quorum_first;
mod quorum_latency;
mod read_index;
mod read_queues;
mod ready;
mod recovery;
mod replication;
mod role;
mod roll_call;
mod rollback;
mod slow_disks;
mod status;
mod storage;
mod subscription;
mod transfer;
mod transitions;
mod upgrade;
mod validate;
mod verdict;

pub use crate::types::RoleName;
pub use config::{Config, ConfigError, ConfigValues};
pub use configuration::Configuration;
pub use contradiction::Contradiction;
pub use entry::{Entry, HardState, Payload, SnapshotMeta, Upgrade, Verdict};
pub use log_clock::CATCH_UP_FACTOR;
pub use mem_storage::MemStorage;
pub use membership::MembershipError;
pub use message::{AppendReply, Envelope, Message, ReadId};
pub use node::{ProposeError, Raft, ReadError};
pub use progress::Health;
pub use read_queues::MAX_WAITING_READS;
pub use ready::{LogRead, LogReadPurpose, ReadReady, Ready, SoftState, Write, WriteToken};
pub use recovery::LogOutline;
pub use status::{FollowerState, FollowerStatus, Status};
pub use storage::{InvalidWrite, PersistentState};
pub use transfer::TransferError;

#[doc(hidden)]
#[deprecated(note = "renamed to `PersistentState`")]
pub type Restored = PersistentState;
