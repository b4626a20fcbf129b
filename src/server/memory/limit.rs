//! Finds a node's memory limit: the setting, or else the lower of the cgroup's limit and the machine's memory.

use std::io;

use crate::sys::cgroup::MemoryLimitFiles;
use crate::sys::process::machine_memory_bytes;

/// The memory that a node may use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Limit {
    /// Never zero.
    pub(crate) bytes: u64,
    pub(crate) source: LimitSource,
}

/// Where a limit comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LimitSource {
    Setting,
    Cgroup,
    Machine,
}

impl Limit {
    /// The limit of this process with this `memory_limit_bytes`, or `None` if it has none.
    pub(crate) fn find(configured_bytes: Option<u64>) -> Option<Self> {
        match configured_bytes {
            Some(bytes) => (bytes > 0).then_some(Self { bytes, source: LimitSource::Setting }),
            None => Self::read(&MemoryLimitFiles::of_this_process())
                .unwrap_or_else(|_| Self::lower(None, machine_memory_bytes())),
        }
    }

    /// The limit without a setting.
    pub(super) fn read(cgroup: &MemoryLimitFiles) -> io::Result<Option<Self>> {
        Ok(Self::lower(cgroup.read()?, machine_memory_bytes()))
    }

    fn lower(cgroup_bytes: Option<u64>, machine_bytes: Option<u64>) -> Option<Self> {
        let of_cgroup = cgroup_bytes.map(|bytes| Self { bytes, source: LimitSource::Cgroup });
        let of_machine = machine_bytes.map(|bytes| Self { bytes, source: LimitSource::Machine });
        of_cgroup.into_iter().chain(of_machine).filter(|limit| limit.bytes > 0).min_by_key(|limit| limit.bytes)
    }
}

impl LimitSource {
    /// The name in `zraft status --json`.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Setting => "setting",
            Self::Cgroup => "cgroup",
            Self::Machine => "machine",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_setting_goes_first_and_zero_turns_the_limit_off() {
        assert_eq!(Limit::find(Some(1 << 60)), Some(Limit { bytes: 1 << 60, source: LimitSource::Setting }));
        assert_eq!(Limit::find(Some(0)), None);
        assert!(Limit::find(None).is_some_and(|limit| limit.source != LimitSource::Setting));
    }

    #[test]
    fn a_cgroup_counts_only_if_the_machine_has_that_much() {
        let lower = |cgroup_bytes| Limit::lower(cgroup_bytes, Some(8)).map(|limit| (limit.bytes, limit.source));
        assert_eq!(lower(Some(7)), Some((7, LimitSource::Cgroup)));
        assert_eq!([lower(Some(9)), lower(None)], [Some((8, LimitSource::Machine)); 2]);
    }
}
