//! Why a check has no result. A component that breaks a rule is no error: the report has that.

#[derive(Debug, thiserror::Error)]
pub(crate) enum CheckError {
    /// The samples or the budgets are invalid, or do not fit the component.
    #[error("{0}")]
    Plan(String),
    /// This computer cannot compile or run a component.
    #[error("{0}")]
    Failed(String),
}
