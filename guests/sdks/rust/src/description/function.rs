//! The kinds of function that a service has, and who may call them.

/// How a function can be called.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FunctionKind {
    /// It only reads.
    Query,
    /// It may write.
    Command,
    /// It may write, and takes ephemeral calls.
    EphemeralCommand,
}

/// Who may call a function, or read a stream.
#[derive(Clone, Copy, Debug)]
pub enum Callers {
    /// Anonymous clients, users and administrators.
    Anybody,
    /// Users and administrators.
    Users,
    /// Administrators, and users who have this claim with one of these values, or with any value if there are none.
    Claim(&'static str, &'static [&'static str]),
    /// Administrators.
    Admins,
    /// No client.
    Host,
}

/// Runs one piece of a migration, like `migrate` of `zraft:service/migration`.
pub(crate) type Migrate = fn(Vec<u8>, Option<Vec<u8>>) -> Result<Option<Vec<u8>>, String>;
