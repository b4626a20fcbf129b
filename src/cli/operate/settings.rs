//! `zraft settings`: shows or changes the settings of a cluster. `zraft create` has the same flags.

use std::time::Duration;

use clap::Args;
use serde_json::Value;

use crate::cli::common::connect::{Identity, Peers};
use crate::cli::common::output::{Failure, Output, complain};
use crate::cli::common::runtime::block_on;
use crate::cli::common::selection::Selection;
use crate::cli::common::units;
use crate::cli::history::parse_duration;
use crate::client::{Client, ClusterAdmin, SessionError};
use crate::protocol::RequestError;
use crate::server::node::{parse_millis, parse_size, parse_switch};
use crate::settings::{ClusterSettings, ExtendedSettings, Setting};
use crate::types::PeerId;

/// The default timeout of a change. A backend may have to move a large state to a new instance.
const TIMEOUT_MS: u64 = 60_000;

#[derive(Debug, Args)]
pub(in crate::cli) struct SettingsCommand {
    /// The cluster's name, or one or more of its peers, separated by commas: name@host:port.
    #[arg(required_unless_present = "pattern")]
    peers: Option<Peers>,
    #[command(flatten)]
    selection: Selection,
    /// Do not try the hand-over that a backend needs for new budgets.
    #[arg(long)]
    skip_trial: bool,
    /// Timeout in milliseconds.
    #[arg(long, value_name = "MS", value_parser = parse_millis::<u64>, default_value_t = TIMEOUT_MS)]
    timeout_ms: u64,
    #[command(flatten)]
    identity: Identity,
    #[command(flatten)]
    flags: SettingFlags,
}

// A flag for each setting.
#[derive(Debug, Args)]
#[command(next_help_heading = "Settings of the cluster")]
pub(in crate::cli) struct SettingFlags {
    /// Maximum total size of a service's keys and values, in bytes or with a unit such as 10GiB. [initially: 1GiB]
    #[arg(long, value_name = "SIZE", value_parser = parse_size::<u64>, conflicts_with = "memory_bytes")]
    quota: Option<u64>,
    /// Maximum memory of a backend's instance, such as 256MiB. For a service, this is the same as --quota. [initially:
    /// 1GiB]
    #[arg(long, value_name = "SIZE", value_parser = parse_size::<u64>)]
    memory_bytes: Option<u64>,
    /// Fuel for each command. One unit is about one instruction. [initially: 1000000000]
    #[arg(long, value_name = "N")]
    apply_fuel: Option<u64>,
    /// Fuel for each query. [initially: 1000000000]
    #[arg(long, value_name = "N")]
    query_fuel: Option<u64>,
    /// Fuel for starting an instance, and for reading or writing each chunk of a snapshot. [initially: 10000000000]
    #[arg(long, value_name = "N")]
    chunk_fuel: Option<u64>,
    /// Take a snapshot after this many log entries. [initially: 100000]
    #[arg(long, value_name = "N")]
    max_log_count: Option<u64>,
    /// Delay a snapshot until the log since the last one has reached this percentage of that snapshot's size, or of a
    /// quarter of the backend's memory. [initially: 200]
    #[arg(long, value_name = "PERCENT")]
    min_log_percent: Option<u64>,
    /// Keep this many log entries from before a snapshot, for peers that are slightly behind. [initially: 1000]
    #[arg(long, value_name = "N")]
    kept_log_count: Option<u64>,
    /// Maximum number of open sessions. [initially: 100000]
    #[arg(long, value_name = "N")]
    max_sessions: Option<u64>,
    /// Maximum number of open sessions per client. [initially: 20000]
    #[arg(long, value_name = "N")]
    max_sessions_per_identity: Option<u64>,
    /// Maximum number of unacknowledged replies per session. [initially: 1024]
    #[arg(long, value_name = "N")]
    max_unacknowledged: Option<u64>,
    /// How long request IDs are remembered, from 2min to 24h. [initially: 10min]
    #[arg(long, value_name = "TIME", value_parser = parse_millis::<u64>)]
    request_id_ttl: Option<u64>,
    /// Whether clients may make ephemeral calls, whose data ends with their session. [initially: on]
    #[arg(long, value_name = "on|off", value_parser = parse_switch)]
    ephemeral_calls: Option<bool>,
    /// Whether timers run. [initially: on, but off in a cluster from a past moment]
    #[arg(long, value_name = "on|off", value_parser = parse_switch)]
    timers: Option<bool>,
    /// How long events are kept, such as 36h or 30d, unless there are too many. [initially: 7d]
    #[arg(long, value_name = "TIME", value_parser = parse_retention)]
    event_retention: Option<u64>,
    /// How many bytes of events all streams keep together. A backend keeps at most 8MiB. [initially: 256MiB]
    #[arg(long, value_name = "SIZE", value_parser = parse_size::<u64>)]
    event_retention_bytes: Option<u64>,
}

/// Needs a clear unit, because a retention that is too short deletes events at once.
fn parse_retention(text: &str) -> Result<u64, String> {
    if text.chars().filter(char::is_ascii_alphabetic).eq(['m']) {
        return Err("`m` might mean months: write `min` for minutes, or a number of days, such as 180d".to_owned());
    }
    parse_duration(text)
}

impl SettingFlags {
    /// Returns the settings given on the command line, after checking their ranges.
    pub(in crate::cli) fn changes(&self) -> Result<Vec<Setting>, Failure> {
        let given = [
            self.quota.or(self.memory_bytes).map(Setting::MemoryBytes),
            self.apply_fuel.map(Setting::ApplyFuel),
            self.query_fuel.map(Setting::QueryFuel),
            self.chunk_fuel.map(Setting::ChunkFuel),
            self.max_log_count.map(Setting::MaxLogCount),
            self.min_log_percent.map(Setting::MinLogPercent),
            self.kept_log_count.map(Setting::KeptLogCount),
            self.max_sessions.map(Setting::MaxSessions),
            self.max_sessions_per_identity.map(Setting::MaxSessionsPerIdentity),
            self.max_unacknowledged.map(Setting::MaxUnacknowledged),
            self.request_id_ttl.map(Setting::RequestIdTtlMs),
            self.ephemeral_calls.map(Setting::EphemeralCalls),
            self.timers.map(Setting::Timers),
            self.event_retention.map(Setting::EventRetentionMs),
            self.event_retention_bytes.map(Setting::EventRetentionBytes),
        ];
        let changes: Vec<_> = given.into_iter().flatten().collect();
        // The same exit code as if the node had refused them.
        ClusterSettings::default().with(&changes).map_err(|error| Failure::failed(error.to_string()))?;
        Ok(changes)
    }
}

impl SettingsCommand {
    pub(in crate::cli) fn run(self, output: Output) -> Result<(), Failure> {
        let (changes, timeout) = (self.flags.changes()?, Duration::from_millis(self.timeout_ms));
        block_on(async {
            let client = self.identity.client()?;
            let change = async |peers: &Peers, output: Output| {
                let admin = peers.admin(&client);
                warn_of_backlogs(&admin, &changes, timeout).await;
                if !self.skip_trial
                    && let Some(refusal) = admin.try_new_budgets(&changes, timeout).await?
                {
                    return Err(Failure::failed(format!("nothing is changed: {refusal}; --skip-trial accepts that")));
                }

                let settings = admin.change_settings_untried(&changes, timeout).await?.list();
                let json: Value =
                    settings.iter().map(|setting| (setting.name(), setting.value().parse::<Value>().ok())).collect();
                output.result(settings.into_iter().map(as_text).collect::<Vec<_>>().join("\n"), &json);
                warn_of_moot_retention(&client, peers, &changes).await;
                Ok(())
            };
            self.selection.run((self.peers.as_ref(), &client), output, change).await
        })
    }
}

/// Applies the settings that the creation request cannot carry to a newly created cluster.
pub(in crate::cli) async fn change_after_creation(
    client: &Client,
    peer: &PeerId,
    changes: &[Setting],
) -> Result<(), Failure> {
    if changes.is_empty() {
        return Ok(());
    }
    let changed = client.change_settings(peer, changes, Duration::from_millis(TIMEOUT_MS)).await;
    changed.map(drop).map_err(|error| {
        Failure::unfinished(format!(
            "the cluster was created, but {error}; check and change its settings with `zraft settings {peer}`"
        ))
    })
}

/// Warns if a shorter retention can overtake a push. If the cluster does not answer, the change itself reports that.
async fn warn_of_backlogs(admin: &ClusterAdmin, changes: &[Setting], timeout: Duration) {
    if !changes.iter().any(|change| matches!(change, Setting::EventRetentionMs(_) | Setting::EventRetentionBytes(_))) {
        return;
    }
    let Ok(ClusterSettings { extended, .. }) = admin.settings(timeout).await else { return };
    let is_shorter = changes.iter().any(|change| match *change {
        Setting::EventRetentionMs(ms) => ms < extended.event_retention_ms,
        Setting::EventRetentionBytes(bytes) => bytes < extended.event_retention_bytes,
        _ => false,
    });

    if is_shorter && let Ok(Some(pending)) = admin.pending_work(timeout).await {
        for backlog in pending.backlogs {
            complain(format_args!("warning: the shorter retention can delete {backlog}"));
        }
    }
}

/// Warns if a backend was told to keep more events than it can.
pub(in crate::cli) async fn warn_of_moot_retention(client: &Client, peers: &Peers, changes: &[Setting]) {
    const MAX_BYTES: u64 = ExtendedSettings::MAX_BACKEND_EVENT_BYTES;
    if !changes.iter().any(|change| matches!(change, Setting::EventRetentionBytes(bytes) if *bytes > MAX_BYTES)) {
        return;
    }
    // That is how a peer says that it has no interface.
    let service = peers.admin(client).current_service(Duration::from_millis(TIMEOUT_MS)).await;
    if matches!(service, Err(SessionError::Failed(RequestError::Invalid { .. }))) {
        let most = units::size(MAX_BYTES);
        complain(format_args!("warning: {peers} runs a backend, which keeps at most {most} of events"));
    }
}

/// Formats a setting as the name of its flag and its value.
fn as_text(setting: Setting) -> String {
    let (flag, value) = match setting {
        Setting::MemoryBytes(bytes) => ("quota, memory-bytes".to_owned(), units::size(bytes)),
        Setting::RequestIdTtlMs(ms) => ("request-id-ttl".to_owned(), units::exact_time(ms)),
        Setting::EphemeralCalls(is_on) | Setting::Timers(is_on) => {
            (setting.name().replace('_', "-"), if is_on { "on" } else { "off" }.to_owned())
        }
        Setting::ArchiveTarget(name) => ("archive-target".to_owned(), name.map_or("none".to_owned(), String::from)),
        Setting::ArchiveRetentionMs(ms) => ("archive-retention".to_owned(), units::exact_time(ms)),
        Setting::ArchiveIntervalMs(ms) => ("archive-interval".to_owned(), units::exact_time(ms)),
        Setting::EventRetentionMs(ms) => ("event-retention".to_owned(), units::exact_time(ms)),
        Setting::EventRetentionBytes(bytes) => ("event-retention-bytes".to_owned(), units::size(bytes)),
        _ => (setting.name().replace('_', "-"), setting.value()),
    };
    format!("{flag:<27}{value}")
}
