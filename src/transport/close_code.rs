//! The application error codes with which connections are closed.

use std::fmt;

use quinn::VarInt;

/// Why a side closed a connection: a QUIC application error code, below 2^62.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct CloseCode(pub u64);

impl CloseCode {
    /// The connection is no longer needed.
    pub const DONE: Self = Self(0);
    /// The endpoint is shutting down.
    pub const SHUTDOWN: Self = Self(1);
    /// The role may not use this protocol.
    pub const NOT_ALLOWED: Self = Self(2);
    /// A limit on connections was reached.
    pub const LIMIT: Self = Self(3);
    /// The other side violated the protocol.
    pub const VIOLATION: Self = Self(4);
    /// The other side's certificate is no longer trusted.
    pub const NOT_TRUSTED: Self = Self(5);
    /// The other side uses an older copy of its files.
    pub const OUTDATED: Self = Self(6);

    pub(super) fn var_int(self) -> VarInt {
        VarInt::from_u64(self.0).unwrap_or(VarInt::MAX)
    }
}

impl fmt::Display for CloseCode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::DONE => f.write_str("done"),
            Self::SHUTDOWN => f.write_str("shutting down"),
            Self::NOT_ALLOWED => f.write_str("not allowed"),
            Self::LIMIT => f.write_str("limit reached"),
            Self::VIOLATION => f.write_str("protocol violation"),
            Self::NOT_TRUSTED => f.write_str("certificate not trusted any more"),
            Self::OUTDATED => f.write_str("files out of date"),
            Self(code) => write!(f, "code {code}"),
        }
    }
}
