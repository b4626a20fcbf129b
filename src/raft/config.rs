//! Tunable parameters. A [`Config`] is validated when it is constructed.

/// The tunable parameters, before validation. The driver decides how long a tick is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConfigValues {
    /// A follower that has not heard from a leader for this many ticks, or a random number up to twice as many, starts
    /// an election; a leader that has not heard from a quorum for this long steps down.
    pub election_ticks: u32,
    /// The interval between a leader's heartbeats, in ticks.
    pub heartbeat_ticks: u32,
    /// A cluster quiesces once its leader has been idle for this many ticks and all peers have the whole log. The
    /// default, 0, disables quiescence. A driver that enables it must notify quiesced peers when their leader might be
    /// down ([`Raft::suspect_leader`](crate::raft::Raft::suspect_leader)).
    pub quiesce_ticks: u32,
    /// Defers and batches work that no client waits for. A leader sends entries immediately only to the followers that
    /// it needs for a quorum, and to the others on [`Raft::send_deferred`](crate::raft::Raft::send_deferred) or the
    /// next tick. A follower that serves no reads applies committed entries at ticks. Off by default.
    pub is_quorum_first: bool,
    /// Maximum size of the entries in one append message, in bytes. A larger entry is sent alone.
    pub max_append_bytes: usize,
    /// Maximum number of appends in flight to one follower.
    pub max_inflight_messages: usize,
    /// The leader stops sending to a follower while this many bytes of entries are in flight to it.
    pub max_inflight_bytes: usize,
    /// A leader refuses proposals while this many bytes of proposals are uncommitted.
    pub max_uncommitted_bytes: usize,
    /// The machine receives no more entries while this many bytes are waiting to be applied.
    pub max_apply_bytes: usize,
    /// Size of the cache of recent entries, in bytes. Entries that are not yet durable are kept beyond this limit.
    pub cached_log_bytes: usize,
    /// A learner becomes a voter once it is at most this many entries behind the commit index. A large value can make
    /// commits wait for the new voter; a small one can delay membership changes in a busy cluster.
    pub max_promotion_lag: u64,
}

impl Default for ConfigValues {
    fn default() -> Self {
        Self {
            election_ticks: 10,
            heartbeat_ticks: 2,
            quiesce_ticks: 0,
            is_quorum_first: false,
            max_append_bytes: 256 << 10,
            max_inflight_messages: 64,
            max_inflight_bytes: 4 << 20,
            max_uncommitted_bytes: 16 << 20,
            max_apply_bytes: 4 << 20,
            cached_log_bytes: 8 << 20,
            max_promotion_lag: 1000,
        }
    }
}

/// A validated set of [`ConfigValues`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Config {
    values: ConfigValues,
}

/// Why the operator's values are invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ConfigError {
    /// Followers would start elections between two heartbeats of a healthy leader.
    #[error(
        "election_ticks is {election} and heartbeat_ticks {heartbeat}: set election_ticks to at least twice \
         heartbeat_ticks, so that one lost heartbeat does not depose a leader"
    )]
    ElectionTooSoon {
        /// The configured election ticks.
        election: u32,
        /// The configured heartbeat ticks.
        heartbeat: u32,
    },
    /// The election timeout is above the maximum.
    #[error("election_ticks is {0}: set it to at most {max}", max = Config::MAX_ELECTION_TICKS)]
    ElectionTooLate(u32),
    /// A limit of zero would block everything.
    #[error("{0} is 0: set it to at least 1")]
    Zero(&'static str),
}

impl Config {
    /// The largest election timeout, in ticks.
    pub const MAX_ELECTION_TICKS: u32 = 1_000_000;

    /// Validates the values.
    ///
    /// # Errors
    /// [`ConfigError`] names the invalid value.
    pub fn new(values: ConfigValues) -> Result<Self, ConfigError> {
        let positive = [
            ("heartbeat_ticks", values.heartbeat_ticks as usize),
            ("max_append_bytes", values.max_append_bytes),
            ("max_inflight_messages", values.max_inflight_messages),
            ("max_inflight_bytes", values.max_inflight_bytes),
            ("max_uncommitted_bytes", values.max_uncommitted_bytes),
            ("max_apply_bytes", values.max_apply_bytes),
        ];
        if let Some((name, _)) = positive.into_iter().find(|(_, value)| *value == 0) {
            return Err(ConfigError::Zero(name));
        }

        if values.election_ticks > Self::MAX_ELECTION_TICKS {
            return Err(ConfigError::ElectionTooLate(values.election_ticks));
        }
        if values.election_ticks / 2 < values.heartbeat_ticks {
            let election = values.election_ticks;
            let heartbeat = values.heartbeat_ticks;
            return Err(ConfigError::ElectionTooSoon { election, heartbeat });
        }

        Ok(Self { values })
    }

    /// Returns the validated values.
    #[must_use]
    pub fn values(&self) -> &ConfigValues {
        &self.values
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_is_valid() {
        assert_eq!(Config::new(ConfigValues::default()), Ok(Config::default()));
    }

    #[test]
    fn invalid_values_are_refused_by_name() {
        let with = |change: fn(&mut ConfigValues)| {
            let mut values = ConfigValues::default();
            change(&mut values);
            Config::new(values).unwrap_err()
        };
        assert_eq!(with(|values| values.max_append_bytes = 0), ConfigError::Zero("max_append_bytes"));
        assert_eq!(with(|values| values.heartbeat_ticks = 0), ConfigError::Zero("heartbeat_ticks"));
        let too_soon = ConfigError::ElectionTooSoon { election: 3, heartbeat: 2 };
        assert_eq!(with(|values| values.election_ticks = 3), too_soon);
        assert_eq!(with(|values| values.election_ticks = u32::MAX), ConfigError::ElectionTooLate(u32::MAX));
    }
}
