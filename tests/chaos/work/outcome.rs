//! Classifies errors of the client library by whether the request definitely had no effect.

use zraft::client::{KvError, ServiceError, SessionError, SessionFailure, TypedError};
use zraft_test_support::chaos::history::{Answer, Outcome};

/// Converts the result of a write to an outcome.
pub fn of_write<E: WriteError>(result: Result<Answer, E>) -> Outcome {
    match result {
        Ok(answer) => Outcome::Ok(answer),
        Err(error) if error.is_definite() => Outcome::Failed(error.to_string()),
        Err(error) => Outcome::Unknown(error.to_string()),
    }
}

/// Converts the result of a read to an outcome. A read never has an effect, so every error is definite.
pub fn of_read<E: std::fmt::Display>(result: Result<Answer, E>) -> Outcome {
    result.map_or_else(|error| Outcome::Failed(error.to_string()), Outcome::Ok)
}

/// An error from a write. A definite error means that the write had no effect and never will.
pub trait WriteError: std::fmt::Display {
    fn is_definite(&self) -> bool;
}

impl WriteError for zraft::Error {
    fn is_definite(&self) -> bool {
        !self.may_be_applied()
    }
}

impl WriteError for SessionError {
    fn is_definite(&self) -> bool {
        !matches!(self, Self::Unknown(_))
    }
}

impl WriteError for SessionFailure {
    fn is_definite(&self) -> bool {
        !matches!(self, Self::Unanswered { .. } | Self::Unknown(_) | Self::ReplyLost | Self::Dropped)
    }
}

impl WriteError for KvError {
    fn is_definite(&self) -> bool {
        match self {
            Self::Session(error) => error.is_definite(),
            Self::InSession(failure) => failure.is_definite(),
            Self::Malformed(_) | Self::Mismatched => false,
        }
    }
}

impl WriteError for TypedError {
    fn is_definite(&self) -> bool {
        match self {
            Self::Session(error) => error.is_definite(),
            Self::InSession(failure) => failure.is_definite(),
            Self::Unsendable(_) => true,
            Self::Malformed(_) => false,
        }
    }
}

impl WriteError for ServiceError {
    fn is_definite(&self) -> bool {
        match self {
            Self::Session(error) => error.is_definite(),
            Self::Malformed(_) => false,
            _ => true,
        }
    }
}
