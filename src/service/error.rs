//! The failure of an operation on the state of a service.

/// Why a store operation failed. The failure ends the call.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StoreError {
    /// The call exceeds a limit, or is a query that writes.
    #[error("{0}")]
    Refused(String),
    /// This node cannot read its state.
    #[error("this node cannot read the state: {0}")]
    Host(String),
}
