//! Derives the maximum number of connections from the process's open file limit.

use crate::sys::limits::raise_max_open_files;

/// Upper bound on the file descriptors reserved for the rest of the node: logs, snapshots, and a database per service.
const MAX_RESERVED_FILES: u64 = 4_096;

/// Raises the soft open file limit to the hard limit, and returns how many of the `wanted` connections fit.
pub(in crate::server::http) fn allowed_connections(wanted: usize) -> usize {
    let Some(max_files) = raise_max_open_files() else { return wanted };
    let allowed = connections_within(max_files);
    if allowed < wanted {
        tracing::warn!(
            http_max_connections = wanted,
            allowed,
            max_files,
            "the limit of open files allows fewer HTTP connections than the setting; raise the hard limit (`ulimit -Hn`, \
             or `LimitNOFILE` with systemd), or lower the setting"
        );
    }
    allowed.min(wanted)
}

/// Like [`allowed_connections`], without a warning.
pub(crate) fn possible_connections(wanted: usize) -> usize {
    raise_max_open_files().map_or(wanted, connections_within).min(wanted)
}

fn connections_within(max_files: u64) -> usize {
    let reserved = (max_files / 4).min(MAX_RESERVED_FILES);
    usize::try_from(max_files - reserved).unwrap_or(usize::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connections_leave_files_for_the_rest_of_the_node() {
        assert_eq!([1_024, 24_096, 524_288].map(connections_within), [768, 20_000, 520_192]);
    }
}
