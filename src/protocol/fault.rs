//! The results of commands that a backend refused or failed on.

use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::access::AccessDenied;

/// The ways in which a guest, the running instance of a component, can fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum GuestFault {
    /// It trapped: a panic, an access out of bounds, or an explicit `unreachable`.
    Trap,
    /// It used up its fuel.
    OutOfFuel,
    /// It asked for more memory or table elements than its budget allows.
    OutOfMemory,
    /// It recursed too deeply.
    StackOverflow,
    /// It returned something that the contract forbids, such as too few outcomes.
    BrokenContract,
}

impl GuestFault {
    /// Its name in metrics and in JSON.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Trap => "panic",
            Self::OutOfFuel => "fuel",
            Self::OutOfMemory => "memory",
            Self::StackOverflow => "stack",
            Self::BrokenContract => "contract",
        }
    }
}

impl fmt::Display for GuestFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Trap => "trap",
            Self::OutOfFuel => "out of fuel",
            Self::OutOfMemory => "out of memory",
            Self::StackOverflow => "stack overflow",
            Self::BrokenContract => "broken contract",
        })
    }
}

/// How a backend failed on a command. The cluster has agreed to skip the command, so it changed nothing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackendFault {
    /// The kind of failure.
    pub kind: GuestFault,
    /// Details from the engine, or the guest's last output on standard error.
    pub message: String,
}

impl BackendFault {
    /// What precedes the reason for a refused hand-over. Verdicts in logs have it, so it must not change.
    const REFUSED_HAND_OVER: &str = "the hand-over was refused: ";

    /// The fault that stands for a refused hand-over in a verdict. No guest can forge it, since the host writes the start
    /// of every message of this kind.
    pub(crate) fn of_refused_hand_over(reason: &str) -> Self {
        Self { kind: GuestFault::BrokenContract, message: format!("{}{reason}", Self::REFUSED_HAND_OVER) }
    }

    /// The reason, if this fault [stands for](Self::of_refused_hand_over) a refused hand-over.
    pub(crate) fn hand_over_refusal(&self) -> Option<&str> {
        self.message.strip_prefix(Self::REFUSED_HAND_OVER).filter(|_| self.kind == GuestFault::BrokenContract)
    }
}

impl fmt::Display for BackendFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.kind, self.message)
    }
}

/// Why a command has no reply. It is the same on every replica.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CommandError {
    /// The backend refused the command with this reason, which is a normal answer.
    Refused(String),
    /// The backend failed on the command, and every replica skipped it. Nothing was changed.
    Fault(BackendFault),
    /// The access list that was in force at the command's index did not allow the client to write. The backend did not
    /// see the command, and nothing was changed.
    Denied(AccessDenied),
}

/// The result of a command.
pub type CommandReply = Result<Bytes, CommandError>;
