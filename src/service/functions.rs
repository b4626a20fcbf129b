//! The interface to whatever runs the functions of a component: the WebAssembly engine, or native code in tests.

use std::sync::Arc;

use bytes::Bytes;

use crate::component::{Budget, Fault, Key};
use crate::interface::{Interface, Value};
use crate::service::Transaction;
use crate::settings::Budgets;

/// The functions of one component.
pub trait Functions: Send + Sync {
    /// What can be called from outside.
    fn interface(&self) -> &Arc<Interface>;

    /// Whether the component wants to hear of timers and ended sessions.
    fn has_events(&self) -> bool;

    /// Whether the component can migrate the state of an earlier version.
    fn has_migration(&self) -> bool;

    /// The same functions with other budgets. None if they have none.
    fn with_budgets(&self, _budgets: Budgets) -> Option<Arc<dyn Functions>> {
        None
    }

    /// Calls the component in a fresh instance, over this transaction. `budget` is that of a command; a transaction that
    /// can only be read has the budget of a query.
    ///
    /// # Errors
    /// [`Fault::Host`] if this node could not run it, and [`Fault::Guest`] if replicas might disagree about the result:
    /// after an overflow of the stack. Every other failure is a refusal in [`Completed::result`].
    fn run(&self, invocation: Invocation<'_>, transaction: Transaction, budget: Budget) -> Result<Completed, Fault>;
}

/// What is called.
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
        /// What was given with it.
        data: &'a Bytes,
    },
    /// `events.session-ended`
    SessionEnded {
        /// The session.
        session: u64,
        /// The keys that have gone with it.
        deleted: &'a [Key],
    },
    /// `migration.migrate`, one piece
    Migrate {
        /// What the operator has given.
        argument: &'a Bytes,
        /// What the last piece has returned.
        progress: Option<&'a Bytes>,
    },
}

/// The result of a call.
#[derive(Debug)]
pub struct Completed {
    /// What it has read and written.
    pub transaction: Transaction,
    /// What it has returned, or why it was ended.
    pub result: Result<Returned, String>,
    /// The fuel that it has used.
    pub fuel: u64,
}

/// What a call has returned.
#[derive(Clone, Debug, PartialEq)]
pub enum Returned {
    /// The result of a function, if it has one, or nothing.
    Value(Option<Value>),
    /// What the next piece of a migration gets. None if it is complete.
    Progress(Option<Bytes>),
}
