//! Why an archive cannot be read or written.

/// Why an operation on an archive has failed. `object` is a whole path or URL.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ArchiveError {
    /// The target has refused the operation, or cannot be reached.
    #[error("cannot {action} {object}: {reason}")]
    Target {
        /// The operation, as a verb.
        action: &'static str,
        /// What it was for.
        object: String,
        /// The target's error.
        reason: String,
    },
    /// The object does not exist.
    #[error("{0} is missing")]
    Missing(String),
    /// The object was altered.
    #[error("{object} is damaged: {reason}")]
    Damaged {
        /// The object.
        object: String,
        /// What is wrong with it.
        reason: String,
    },
    /// A later release has written the object.
    #[error("{0} has a format that this release of zraft does not know: use a later one")]
    UnknownFormat(String),
}

/// Treats a missing or damaged object as absent. Verification reports it, but it must not stop the archive.
pub(super) fn unless_lost<T>(result: Result<T, ArchiveError>) -> Result<Option<T>, ArchiveError> {
    match result {
        Err(ArchiveError::Missing(_) | ArchiveError::Damaged { .. }) => Ok(None),
        result => result.map(Some),
    }
}
