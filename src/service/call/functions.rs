//! The interface to the runtime of a service's functions: the WebAssembly engine, or native code in tests.

use std::sync::Arc;

use bytes::Bytes;

use crate::component::{Budget, Fault, Key, Moment};
use crate::description::Description;
use crate::interface::{Interface, Value};
use crate::protocol::BackendFault;
use crate::service::Transaction;
use crate::settings::Budgets;

/// The functions of one component.
pub trait Functions: Send + Sync {
    /// The functions that clients can call.
    fn interface(&self) -> &Arc<Interface>;

    /// What the component says about its data, if anything.
    fn description(&self) -> Option<&Arc<Description>> {
        None
    }

    /// Whether the component handles timers and ended sessions.
    fn has_events(&self) -> bool;

    /// Whether the component can migrate the state of an earlier version.
    fn has_migration(&self) -> bool;

    /// Whether the component might call [`Transaction::why_unknown`]. Otherwise, leaders record no last responses for it.
    fn can_ask_why_unknown(&self) -> bool {
        true
    }

    /// Returns a copy with other budgets, or `None` if the functions are not metered.
    fn with_budgets(&self, _budgets: Budgets) -> Option<Arc<dyn Functions>> {
        None
    }

    /// Announces that commands follow each other until the result is dropped, so that they can share their fixed costs.
    /// No result depends on that.
    fn begin_batch(&self) -> Option<Box<dyn Send>> {
        None
    }

    /// Returns a copy for calls whose results are discarded, so that nothing may record them. It may stop long calls
    /// early. `None` if there is no such copy.
    fn for_trials(&self) -> Option<Arc<dyn Functions>> {
        None
    }

    /// Adds a call that a verdict has skipped to the statistics and logs, unless this replica has run it. Its arguments
    /// are left out.
    fn record_skipped(&self, _invocation: Invocation<'_>, _at: Moment, _fault: &BackendFault) {}

    /// Calls the component in a fresh instance, within this transaction. `budget` applies if the transaction
    /// [has verdicts](Transaction::has_verdicts). Any other gets the configured budget.
    ///
    /// # Errors
    /// [`Fault::Host`] if this node could not run the call. [`Fault::Guest`] after a failure on which replicas might
    /// disagree: a stack overflow and, with verdicts, whatever else depends on the engine, such as a lack of fuel. Any
    /// other failure is a refusal in [`Completed::result`].
    fn run(
        &self,
        invocation: Invocation<'_>,
        transaction: Box<Transaction>,
        budget: Budget,
    ) -> Result<Completed, Fault>;
}

/// The export to call, with its arguments.
#[derive(Clone, Debug)]
pub enum Invocation<'a> {
    /// A function of the interface.
    Call {
        /// Its name.
        function: &'a str,
        /// The arguments, of the right types.
        arguments: Vec<Value>,
    },
    /// `events.timer`
    Timer {
        /// The timer's name.
        name: &'a str,
        /// The data that was stored with the timer.
        data: &'a Bytes,
    },
    /// `events.session-ended`
    SessionEnded {
        /// The session.
        session: u64,
        /// The keys that were deleted with the session.
        deleted: &'a [Key],
    },
    /// One step of `migration.migrate`.
    Migrate {
        /// The operator's argument.
        argument: &'a Bytes,
        /// The value that the previous step returned.
        progress: Option<&'a Bytes>,
    },
    /// `description.convert`
    Convert {
        /// The table's name.
        table: &'a str,
        /// Its rows, as stored.
        rows: &'a [&'a [u8]],
    },
    /// `description.index-keys`
    IndexKeys {
        /// The name of the computed index.
        index: &'a str,
        /// The rows with their keys.
        rows: &'a [(&'a [u8], &'a [u8])],
    },
}

/// The result of a call.
#[derive(Debug)]
pub struct Completed {
    /// The call's reads and writes.
    pub transaction: Box<Transaction>,
    /// The return value, or why the call was aborted.
    pub result: Result<Returned, String>,
    /// The fuel used. With verdicts, that excludes the start of the instance.
    pub fuel: u64,
}

/// The return value of a call.
#[derive(Clone, Debug, PartialEq)]
pub enum Returned {
    /// The result of a function, or `None` if it returns nothing.
    Value(Option<Value>),
    /// The input for the next step of a migration, or `None` if the migration is complete.
    Progress(Option<Bytes>),
    /// The converted rows.
    Rows(Vec<Bytes>),
    /// The keys of each row in an index.
    Keys(Vec<Vec<Bytes>>),
}
